use super::*;

/// The step after the answers of all that are asked.
fn ask(
    acceptors: &mut [&mut Acceptor<char>],
    proposer: &mut Proposer<char>,
    request: &Request<char>,
) -> Option<Step<char>> {
    acceptors.iter_mut().find_map(|acceptor| proposer.hear(acceptor.answer(request.clone())))
}

/// How a wish ends among these, of `members`.
fn propose(
    members: usize,
    acceptors: &mut [&mut Acceptor<char>],
    ballot: Ballot,
    wish: Wish<char>,
) -> Option<Step<char>> {
    let (mut proposer, mut request) = Proposer::new(members, ballot, wish);
    loop {
        match ask(acceptors, &mut proposer, &request)? {
            Step::Ask(next) => request = next,
            end => return Some(end),
        }
    }
}

fn at(round: u64) -> Ballot {
    Ballot { round, by: 1 }
}

fn numbered(number: u64, value: char) -> Numbered<char> {
    Numbered { number, value }
}

#[test]
fn a_majority_writes_reads_and_swaps() {
    let (mut a, mut b, mut c) = <(Acceptor<char>, Acceptor<char>, Acceptor<char>)>::default();
    let first = Wish::Replace(None, numbered(1, 'x'));
    assert_eq!(propose(3, &mut [&mut a], at(1), first.clone()), None);
    assert_eq!(propose(3, &mut [&mut a, &mut b], at(2), first), Some(Step::Is(Some(numbered(1, 'x')))));
    // Whoever it reached, every majority knows it.
    assert_eq!(propose(3, &mut [&mut b, &mut c], at(3), Wish::Read), Some(Step::Is(Some(numbered(1, 'x')))));
    let late = Wish::Replace(None, numbered(2, 'y'));
    assert_eq!(propose(3, &mut [&mut c, &mut a], at(4), late), Some(Step::Differs));
    let next = Wish::Replace(Some(1), numbered(3, 'z'));
    assert_eq!(propose(3, &mut [&mut c, &mut a], at(2), next.clone()), Some(Step::Late(at(4))));
    assert_eq!(propose(3, &mut [&mut c, &mut a], at(5), next.clone()), Some(Step::Is(Some(numbered(3, 'z')))));
    // What came through and was not heard of comes through once.
    assert_eq!(propose(3, &mut [&mut b, &mut c], at(6), next), Some(Step::Is(Some(numbered(3, 'z')))));
}
