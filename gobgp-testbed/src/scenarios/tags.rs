//! What a scenario declares to the runner: its tier, phase and prerequisite.

use std::fmt;

use crate::parts::release;
use crate::parts::router::Generation;

/// When and how a scenario runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tags {
    pub(crate) tier: Tier,
    pub(crate) phase: Phase,
    pub(crate) prerequisite: Option<Prerequisite>,
    /// The scenario stalls the machine itself, which must not excuse its failure.
    pub(crate) causes_stalls: bool,
}

impl Tags {
    pub(crate) const fn quick() -> Self {
        Self { tier: Tier::Quick, ..Self::full() }
    }

    pub(crate) const fn gate() -> Self {
        Self { tier: Tier::Gate, ..Self::full() }
    }

    pub(crate) const fn full() -> Self {
        Self { tier: Tier::Full, phase: Phase::Ordinary, prerequisite: None, causes_stalls: false }
    }

    pub(crate) const fn one_per_cpu(self) -> Self {
        Self { phase: Phase::OnePerCpu, ..self }
    }

    pub(crate) const fn exclusive(self) -> Self {
        Self { phase: Phase::Exclusive, ..self }
    }

    /// Such a scenario also runs alone.
    pub(crate) const fn causes_stalls(self) -> Self {
        Self { causes_stalls: true, ..self.exclusive() }
    }

    /// Such a scenario also runs alone. With less than a CPU, emulated programs time out although no sentinel stalls.
    pub(crate) const fn needs_machine(self) -> Self {
        self.exclusive().needs(Prerequisite::Machine)
    }

    /// Every FRR and BIRD of such a scenario is of [`Generation::Current`].
    pub(crate) const fn needs_current_routers(self) -> Self {
        self.needs(Prerequisite::CurrentRouters)
    }

    pub(crate) fn generation(self) -> Generation {
        if self.prerequisite == Some(Prerequisite::CurrentRouters) {
            Generation::Current
        } else {
            Generation::Installed
        }
    }

    pub(crate) const fn needs_metallb(self) -> Self {
        self.needs(Prerequisite::Metallb)
    }

    pub(crate) const fn needs_release(self) -> Self {
        self.needs(Prerequisite::Release)
    }

    const fn needs(self, prerequisite: Prerequisite) -> Self {
        assert!(self.prerequisite.is_none(), "a scenario can declare only one prerequisite");
        Self { prerequisite: Some(prerequisite), ..self }
    }
}

/// The smallest test run that includes a scenario. Each tier includes those before it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// `test --quick`: one scenario per mode.
    Quick,
    /// `test`, which every change must pass. It asserts order and safety, and no speed.
    #[default]
    Gate,
    /// `test --all`.
    Full,
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Quick => "quick",
            Self::Gate => "gate",
            Self::Full => "full",
        })
    }
}

/// The scenarios of a phase tolerate the same load beside them. Phases do not overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Scenarios with generous timeouts, on all workers.
    Ordinary,
    /// Scenarios that measure time, or run BFD with short timers.
    OnePerCpu,
    /// Scenarios that count lost packets, measure milliseconds or need all CPUs.
    Exclusive,
}

impl Phase {
    pub(crate) const ALL: [Self; 3] = [Self::Ordinary, Self::OnePerCpu, Self::Exclusive];

    /// How many scenarios of this phase may run at once.
    pub(crate) fn workers(self, max_workers: usize, cpus: usize) -> usize {
        let limit = match self {
            Self::Ordinary => max_workers,
            Self::OnePerCpu => cpus,
            Self::Exclusive => 1,
        };
        limit.min(max_workers)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ordinary => "ordinary",
            Self::OnePerCpu => "one-per-CPU",
            Self::Exclusive => "exclusive",
        })
    }
}

/// Programs that take long to build, so that `gobgp-testbed/run` builds them only for a run that needs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prerequisite {
    /// The Debian packages and pinned Go programs that any scenario outside the gate may use.
    FullSuite,
    /// Debian 13's FRR and BIRD 3.
    CurrentRouters,
    /// QEMU and Debian's kernel.
    Machine,
    /// MetalLB's controller and speaker, with its CRDs and chart.
    Metallb,
    /// The release of vipcast that users run.
    Release,
}

/// The word that `build_prerequisites` in `gobgp-testbed/tests.sh` reads.
impl fmt::Display for Prerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FullSuite => f.write_str("full-suite"),
            Self::CurrentRouters => f.write_str("current-routers"),
            Self::Machine => f.write_str("machine"),
            Self::Metallb => f.write_str("metallb"),
            Self::Release => write!(f, "release-{}", release::COMMIT),
        }
    }
}
