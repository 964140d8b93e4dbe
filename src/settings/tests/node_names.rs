//! Node names and labels that nearly select this node.

use super::*;

const ELECTED: (&str, &str) = ("leaderElection", "true");
const NODE: &str = "cp1.example.com";

/// The warnings of `NODE`, on the host `Node-1` in rack `R1`, about one override.
fn override_warnings(selection: &str) -> Vec<String> {
    let text = format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\noverrides:\n- apiPort: 1\n  {selection}\n");
    let labels = BTreeMap::from([("rack".to_owned(), "R1".to_owned())]);
    let file = File::parse("c.yaml", &text).unwrap().options_for(NODE, Some(&labels));
    let raw = raw(BASE, &[("vip_nodename", NODE)]).with_file(file);
    let Checked { config, warnings, .. } = check(&raw, Command::Manager, &facts()).unwrap();
    assert!(warnings.is_empty() || config.api_port != 1, "a near miss was applied");
    assert!(warnings.iter().all(|warning| warning.subject.contains("overrides[0]")), "{warnings:?}");
    warnings.into_iter().map(|warning| warning.text.to_string()).collect()
}

fn other_spelling(name: &str) -> String {
    format!("{name:?} does not match this node, whose name is {NODE:?}; write that name if this node is meant")
}

#[test]
fn an_override_that_nearly_names_this_node_is_a_warning() {
    assert_eq!(override_warnings("nodes: cp1"), [other_spelling("cp1")]);
    assert_eq!(override_warnings("nodes: [cp2, node-1]"), [other_spelling("node-1")]);
    for selection in ["nodes: cp2", "nodes: [cp1, CP1.example.com]", "nodes: cp1.example.org"] {
        assert_eq!(override_warnings(selection), Vec::<String>::new(), "{selection}");
    }
}

#[test]
fn a_list_or_pattern_in_one_name_is_a_warning_on_every_node() {
    for name in ["cp2, cp3", "cp2 cp3", "cp*"] {
        let expected =
            format!("{name:?} matches no node, because it is not a single node name; list each name, as in [cp1, cp2]");
        assert_eq!(override_warnings(&format!("nodes: {name}")), [expected]);
    }
}

#[test]
fn a_label_that_differs_only_in_case_is_a_warning() {
    let expected = "does not match this node's label rack=R1, because labels are case-sensitive";
    assert_eq!(override_warnings("nodeSelector: {Rack: r1}"), [expected]);
    for selection in ["nodeSelector: {rack: R1}", "nodeSelector: {rack: r2}"] {
        assert_eq!(override_warnings(selection), Vec::<String>::new(), "{selection}");
    }
}

#[test]
fn a_priority_that_nearly_names_this_node_is_a_warning() {
    let warnings = |list| warnings(&[ELECTED, ("nodeName", NODE), ("nodePriority", list)], &[]);
    assert_eq!(warnings("cp1=200,cp2=150"), [format!("--nodePriority (vip_node_priority): {}", other_spelling("cp1"))]);
    assert!(warnings("cp2=200;cp3=150")[0].contains("separate the items with commas"));
    for list in ["cp1=200,cp1.example.com=150", "cp2=200,50"] {
        assert_eq!(warnings(list), Vec::<String>::new(), "{list}");
    }
}

#[test]
fn a_near_miss_is_reported_with_the_errors_that_it_causes() {
    let text = "apiVersion: vipcast.io/v1alpha1\nkind: Config\narp: {}\noverrides: [{nodes: cp1, vips: 10.0.0.9}]";
    let raw = raw(&[], &[]).with_file(File::parse("c.yaml", text).unwrap().options_for(NODE, None));
    let errors = check(&raw, Command::Start, &facts()).unwrap_err().0;
    assert_eq!(errors.last().unwrap().text, other_spelling("cp1"));
}
