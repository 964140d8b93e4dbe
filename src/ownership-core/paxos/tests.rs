use super::*;

/// Sends a request to `acceptors`, and returns the next step.
fn send(
    acceptors: &mut [&mut Acceptor<char>],
    proposer: &mut Proposer<char>,
    request: &Request<char>,
) -> Option<Step<char>> {
    acceptors.iter_mut().find_map(|acceptor| proposer.handle_reply(acceptor.handle(request.clone())))
}

/// Runs an operation in a cluster of `members`, of which only `acceptors` respond.
fn propose(
    members: usize,
    acceptors: &mut [&mut Acceptor<char>],
    ballot: Ballot,
    operation: Operation<char>,
) -> Option<Step<char>> {
    let (mut proposer, mut request) = Proposer::new(members, ballot, operation);
    loop {
        match send(acceptors, &mut proposer, &request)? {
            Step::Send(next) => request = next,
            end => return Some(end),
        }
    }
}

fn at(round: u64) -> Ballot {
    Ballot { round, by: 1 }
}

fn versioned(number: u64, value: char) -> Versioned<char> {
    Versioned { number, value }
}

#[test]
fn a_majority_writes_reads_and_swaps() {
    let (mut a, mut b, mut c) = <(Acceptor<char>, Acceptor<char>, Acceptor<char>)>::default();
    let first = Operation::Replace(None, versioned(1, 'x'));
    assert_eq!(propose(3, &mut [&mut a], at(1), first.clone()), None);
    assert_eq!(propose(3, &mut [&mut a, &mut b], at(2), first), Some(Step::Done(Some(versioned(1, 'x')))));
    // Any majority returns the chosen value.
    assert_eq!(propose(3, &mut [&mut b, &mut c], at(3), Operation::Read), Some(Step::Done(Some(versioned(1, 'x')))));
    let late = Operation::Replace(None, versioned(2, 'y'));
    assert_eq!(propose(3, &mut [&mut c, &mut a], at(4), late), Some(Step::Mismatch));
    let next = Operation::Replace(Some(1), versioned(3, 'z'));
    assert_eq!(propose(3, &mut [&mut c, &mut a], at(2), next.clone()), Some(Step::Preempted(at(4))));
    assert_eq!(propose(3, &mut [&mut c, &mut a], at(5), next.clone()), Some(Step::Done(Some(versioned(3, 'z')))));
    // Repeating a write whose response was lost succeeds.
    assert_eq!(propose(3, &mut [&mut b, &mut c], at(6), next), Some(Step::Done(Some(versioned(3, 'z')))));
}
