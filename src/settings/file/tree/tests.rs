use super::*;

/// A tree in one line: `key@line:column=value`, quoted text in quotes.
fn shown(node: &Node) -> String {
    match &node.value {
        Value::Null => "null".to_owned(),
        Value::Scalar { text, quoted: true } => format!("{text:?}"),
        Value::Scalar { text, quoted: false } => text.clone(),
        Value::List(items) => format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" ")),
        Value::Map(entries) => {
            let one =
                |entry: &Entry| format!("{}@{}:{}={}", entry.key, entry.at.line, entry.at.column, shown(&entry.value));
            format!("{{{}}}", entries.iter().map(one).collect::<Vec<_>>().join(" "))
        }
    }
}

fn tree(text: &str) -> String {
    parse(text).map(|node| shown(&node)).unwrap_or_else(|faults| panic!("{faults:?}"))
}

fn faults(text: &str) -> Vec<(usize, usize, String)> {
    let faults = parse(text).map(|node| shown(&node)).unwrap_err();
    faults.into_iter().map(|SyntaxError { at, text }| (at.line, at.column, text)).collect()
}

fn fault(line: usize, column: usize, text: &str) -> Vec<(usize, usize, String)> {
    vec![(line, column, text.to_owned())]
}

#[test]
fn yaml_and_json_give_the_same_tree() {
    let yaml = "# a comment\nbgp:\n  as: 65001\n  peers:\n  - {address: '10.0.0.1', as: \"1\"}\n  - address: fd00::1\nvip: ~\n";
    let expected = "{bgp@2:1={as@3:3=65001 peers@4:3=[{address@5:6=\"10.0.0.1\" as@5:27=\"1\"} {address@6:5=fd00::1}]} \
                    vip@7:1=null}";
    assert_eq!(tree(yaml), expected);
    let json = "{\n\t\"bgp\": {\"as\": 65001, \"on\": true},\n\t\"peers\":\t[\n\t\t{\"password\": \"a,b:c\\u00fc\\\"\"}\n\t]\n}\n";
    assert_eq!(tree(json), "{bgp@2:2={as@2:10=65001 on@2:23=true} peers@3:2=[{password@4:4=\"a,b:cü\\\"\"}]}");
    assert_eq!(tree("---\na: |-\n  two\n  lines\n"), "{a@2:1=\"two\\nlines\"}");
}

#[test]
fn every_value_has_its_key_path() {
    let root = parse("a:\n- b: 1\n- c: [2, 3]\n").unwrap();
    let item = &root.get("a").unwrap().items()[1];
    let three = &item.get("c").unwrap().items()[1];
    assert_eq!(
        (item.path.as_str(), three.path.as_str(), three.at),
        ("a[1]", "a[1].c[1]", Position { line: 3, column: 10 })
    );
}

#[test]
fn aliases_are_expanded() {
    assert_eq!(tree("a: &x {p: q}\nb: *x\n"), "{a@1:1={p@1:8=q} b@2:1={p@1:8=q}}");
    assert_eq!(faults("a: &x [*x]\n"), fault(1, 8, "has a recursive alias"));
}

#[test]
fn syntax_errors_have_a_position() {
    assert_eq!(faults(""), fault(1, 1, "is empty; expected a mapping"));
    assert_eq!(faults("a: 1\n---\nb: 2\n"), fault(2, 1, "begins a second document; expected one in a file"));
    assert_eq!(
        faults("a: !!str 1\n"),
        fault(1, 10, "has a YAML tag (\"!…\"); remove the tag, and quote the value if it is a string")
    );
    let more =
        "continues on the next line; start list items with \"- \", put text in quotes, or add a space after the colon";
    assert_eq!(faults("address: router\n  password:GGGG\n"), fault(1, 10, more));
    assert_eq!(
        faults("a: 1\nb: 2\na: 3\nb: 4\n"),
        vec![
            (3, 1, "the key a appears twice, first in line 1".to_owned()),
            (4, 1, "the key b appears twice, first in line 2".to_owned()),
        ]
    );
    assert_eq!(
        faults("{password:GGGG: 1, password:GGGG: 2}"),
        fault(1, 20, "the key (not shown) appears twice, first in line 1")
    );
    assert_eq!(faults("? [a]\n: b\n"), fault(1, 3, "has a key that is a list or a mapping; expected text"));
}

#[test]
fn an_unquoted_placeholder_is_named_as_the_cause() {
    let values =
        ["{{vip}}", "{{ vip }}/32", "[ip, {{vip}}]", "[--ip={{vip}}]", "{url: a/{{vip}}/b}", "\n- {{node}} up"];
    for value in values {
        let found = faults(&format!("a: {value}\n"));
        assert!(found[0].2.starts_with("has a {{placeholder}} outside quotes"), "{value}: {found:?}");
    }
    assert_eq!(tree("a: b/{{vip}}"), "{a@1:1=b/{{vip}}}");
    assert_eq!(faults("a: '{{vip}}'\na: 1"), fault(2, 1, "the key a appears twice, first in line 1"));
}

#[test]
fn oversized_documents_are_rejected_early() {
    let deep = "[".repeat(1000);
    assert_eq!(faults(&deep), fault(1, 33, "is nested deeper than 32 levels"));
    let indented: String = (0..200).map(|n| format!("{}a:\n", " ".repeat(n))).collect();
    assert_eq!(faults(&indented)[0].2, "is nested deeper than 32 levels");
    let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for n in 1..9 {
        let aliases = vec![format!("*a{}", n - 1); 10].join(",");
        bomb.push_str(&format!("a{n}: &a{n} [{aliases}]\n"));
    }
    assert_eq!(faults(&bomb)[0].2, "has more than 20000 values");
    let mut ladder = "a0: &a0 [[[[[[[[[[x]]]]]]]]]]\n".to_owned();
    for n in 1..9 {
        ladder.push_str(&format!("a{n}: &a{n} [[[[[[[[[[*a{}]]]]]]]]]]\n", n - 1));
    }
    assert_eq!(faults(&ladder), fault(4, 19, "is nested deeper than 32 levels"));
    assert_eq!(faults(&"a".repeat(MAX_SIZE + 1)), fault(1, 1, "exceeds the size limit of 1 MiB"));
}

#[test]
fn alias_expansion_is_limited_in_bytes() {
    let text = format!("a: &x {}\nb: [{}]\n", "y".repeat(150_000), vec!["*x"; 9000].join(", "));
    assert_eq!(faults(&text)[0].2, "YAML aliases expand beyond the limit of 4 MiB; shorten the repeated values");
}

#[test]
fn merge_keys_yield_to_own_keys_and_earlier_sources() {
    let root = parse("a: &a {p: 1, q: 1}\nb: &b {<<: *a, q: 2, r: 2}\nc: {p: 3, <<: [*a, *b]}\n").unwrap();
    assert_eq!(shown(root.get("b").unwrap()), "{q@2:16=2 r@2:22=2 p@1:8=1}");
    assert_eq!(shown(root.get("c").unwrap()), "{p@3:5=3 q@1:14=1 r@2:22=2}");
    assert_eq!(
        faults("<<: x"),
        fault(1, 1, "the merge key << needs a mapping or a list of mappings, such as <<: *peer")
    );
}

#[test]
fn a_trailing_document_separator_is_ignored() {
    assert_eq!(tree("a: 1\n---\n"), "{a@1:1=1}");
}

proptest::proptest! {
    #[test]
    fn any_text_is_read_without_panic(text in "\\PC*", yaml in "([ \\n:{}\\[\\],&*!|>#'\"a-c-]|- |: |\n  ){0,60}") {
        let _ = parse(&text);
        let _ = parse(&yaml);
    }

    #[test]
    fn no_message_shows_a_value(before in "[ \\n:{}\\[\\],&*!|>#'\"a-c-]{0,12}", after in "[ \\n:{}\\[\\],&*!|>#'\"a-c-]{0,12}") {
        if let Err(faults) = parse(&format!("password: {before}GGGG{after}\nas: 1")) {
            proptest::prop_assert!(!format!("{faults:?}").contains("GG"), "{faults:?}");
        }
    }
}
