//! Node priority and fail-back.

use super::*;

const ELECTED: (&str, &str) = ("leaderElection", "true");

#[test]
fn a_node_finds_its_priority_by_name_or_takes_the_unnamed_one() {
    let value = |text| config(&[ELECTED, ("nodePriority", text)], &[]).priority.value;
    assert_eq!(["7", "n2=200, Node-1 = 150, 50", "n2=200,50", "n2=200"].map(value), [7, 150, 50, 100]);
    assert_eq!(config(&[ELECTED], &[]).priority, Priority::default());
}

#[test]
fn an_override_sets_the_priority_of_one_node() {
    let file = "election: {failbackDelaySeconds: 0}\noverrides: [{nodes: node-1, election: {priority: 200}}]";
    assert_eq!(config_of_file(file).priority, Priority { value: 200, failback: Some(Duration::ZERO) });
}

#[test]
fn invalid_values_are_named_with_the_remedy() {
    assert_eq!(
        errors(&[ELECTED, ("nodePriority", "n2=256"), ("failbackDelay", "30s")], &[]),
        [
            "--nodePriority (vip_node_priority): \"n2=256\" is not a priority; expected 1 to 255, or a list such as \
             cp1=200,cp2=150",
            "--failbackDelay (vip_failback_delay): \"30s\" is not a number of seconds; expected 0 to 86400, or off",
        ]
    );
    assert_eq!(
        errors(&[ELECTED, ("nodePriority", "n2=1,N2=2")], &[]),
        ["--nodePriority (vip_node_priority): \"N2=2\" contradicts the earlier priority 1; remove one of them"]
    );
}

#[test]
fn a_priority_without_an_election_is_a_warning() {
    let flags = [("nodePriority", "200")];
    let expected = "--nodePriority (vip_node_priority): has no effect: it applies only to a control-plane VIP with \
                    leader election";
    assert_eq!(warnings(&flags, &[]), [expected]);
    assert_eq!(config(&flags, &[]).priority, Priority::default());
}
