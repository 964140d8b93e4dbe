//! The order in which the workers of one phase take their jobs.

use std::fmt;
use std::time::Duration;

use super::durations::Durations;
use crate::scenarios::{Run, Scenario};

/// A cluster uses CPU time even while it is idle, and needs about half a CPU to renew leases while its nodes start.
const CLUSTERS_PER_FOUR_WORKERS: usize = 3;

/// One run of a scenario.
#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    pub(super) scenario: &'static Scenario,
    /// With `--repeat`, the number of this repetition, from 1.
    repetition: Option<usize>,
}

impl Job {
    /// One job for each scenario, or `repeat` jobs.
    pub(super) fn list(scenarios: impl Iterator<Item = &'static Scenario>, repeat: Option<usize>) -> Vec<Self> {
        let repetitions: Vec<Option<usize>> = match repeat {
            // Jobs are taken from the end.
            Some(count) => (1..=count).rev().map(Some).collect(),
            None => vec![None],
        };
        scenarios
            .flat_map(|scenario| repetitions.iter().map(move |&repetition| Self { scenario, repetition }))
            .collect()
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.repetition {
            Some(repetition) => write!(f, "{}.{repetition}", self.scenario.name),
            None => f.write_str(self.scenario.name),
        }
    }
}

/// The environment that a worker keeps between its jobs. A cluster takes long to start, so its worker then runs only
/// the scenarios that need one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerKind {
    Site,
    Cluster,
}

/// The pending jobs, as stacks with the slowest on top.
pub(super) struct Plan {
    /// The jobs that need only hosts and routers.
    on_site: Vec<Job>,
    /// The jobs that need a Kubernetes control plane.
    on_cluster: Vec<Job>,
    workers: usize,
    /// The number of workers that run a cluster.
    clusters: usize,
}

impl Plan {
    pub(super) fn new(mut jobs: Vec<Job>, durations: &Durations, max_workers: usize) -> Self {
        // Assume that a scenario without a recorded duration is slow.
        jobs.sort_by_key(|job| durations.of(job.scenario.name).unwrap_or(Duration::MAX));
        let (on_site, on_cluster) = jobs.iter().partition(|job| matches!(job.scenario.run, Run::Site(_)));
        Self { on_site, on_cluster, workers: max_workers.min(jobs.len()), clusters: 0 }
    }

    pub(super) const fn workers(&self) -> usize {
        self.workers
    }

    /// Returns a worker's next job, and updates its kind if that job makes it start a cluster.
    pub(super) fn next(&mut self, kind: &mut WorkerKind) -> Option<Job> {
        if *kind == WorkerKind::Site && self.needs_another_cluster() {
            *kind = WorkerKind::Cluster;
            self.clusters += 1;
        }
        match kind {
            WorkerKind::Site => self.on_site.pop(),
            WorkerKind::Cluster => self.on_cluster.pop(),
        }
    }

    /// Whether there is room for another cluster, and the existing ones are not about to finish their scenarios.
    fn needs_another_cluster(&self) -> bool {
        let quarters = self.workers * CLUSTERS_PER_FOUR_WORKERS;
        // Rounding down leaves a worker for the other scenarios.
        let max_clusters = if self.on_site.is_empty() { quarters.div_ceil(4) } else { quarters / 4 };
        self.clusters < max_clusters && self.on_cluster.len() > self.clusters
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::all;

    #[test]
    fn every_scenario_is_scheduled_for_any_worker_count() {
        for workers in 1..9 {
            let mut plan = Plan::new(Job::list(all(), None), &Durations::default(), workers);
            let mut kinds = vec![WorkerKind::Site; workers];
            let mut scheduled = Vec::new();
            // The workers take turns, and one that gets no job exits.
            while !kinds.is_empty() {
                kinds.retain_mut(|kind| plan.next(kind).map(|job| scheduled.push(job)).is_some());
            }
            assert_eq!(scheduled.len(), all().count(), "{workers} workers");
        }
    }

    #[test]
    fn every_fourth_worker_starts_no_cluster_although_it_has_nothing_else_to_do() {
        let jobs = Job::list(all().filter(|scenario| matches!(scenario.run, Run::Cluster(_))), None);
        let busy_workers = |workers| {
            let mut plan = Plan::new(jobs.clone(), &Durations::default(), workers);
            (0..workers).filter_map(|_| plan.next(&mut WorkerKind::Site)).count()
        };
        assert_eq!([1, 2, 3, 4, 8].map(busy_workers), [1, 2, 3, 3, 6]);
    }

    #[test]
    fn every_repetition_has_its_own_log() {
        let jobs = Job::list(all().filter(|scenario| scenario.name == "03-kill"), Some(2));
        assert_eq!(jobs.iter().map(Job::to_string).collect::<Vec<_>>(), ["03-kill.2", "03-kill.1"]);
        assert!(all().all(|scenario| !scenario.name.contains('.')), "a dot in a name would read as a repetition");
    }
}
