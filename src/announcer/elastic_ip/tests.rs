use std::sync::{Arc, Mutex};

use super::*;
use crate::announcer::backend::Order;
use crate::base::time::Until;
use crate::base::vip::Announcement;

const DEADLINE: Duration = Duration::from_secs(10);
const OWN: &str = "own";

/// A api, and what was asked of it.
#[derive(Clone, Default)]
struct Fake(Arc<Mutex<World>>);

#[derive(Default)]
struct World {
    /// Each assignment's number, and the device.
    assigned: BTreeMap<IpAddr, (u32, &'static str)>,
    last: u32,
    asked: Vec<String>,
    /// Calls that never end.
    hangs: bool,
    failure: Option<ApiFailure>,
    /// The address that it refuses to assign.
    refused: Option<IpAddr>,
    /// Where the address is taken out of the configuration while it is being assigned.
    removes: Option<watch::Sender<Orders>>,
}

impl Fake {
    fn with<T>(&self, work: impl FnOnce(&mut World) -> T) -> T {
        work(&mut self.0.lock().unwrap())
    }

    fn assign(&self, device: &'static str) {
        self.assign_to(vip().address(), device);
    }

    fn assign_to(&self, address: IpAddr, device: &'static str) {
        self.with(|world| {
            world.last += 1;
            world.assigned.insert(address, (world.last, device));
        });
    }

    /// What was asked for, looks left out.
    fn changes(&self) -> Vec<String> {
        self.with(|world| world.asked.iter().filter(|asked| *asked != "look").cloned().collect())
    }

    async fn ask(&self, what: String) -> Result<(), ApiFailure> {
        let hangs = self.with(|world| {
            world.asked.push(what);
            world.hangs
        });
        if hangs {
            return std::future::pending().await;
        }
        self.with(|world| world.failure.clone().map_or(Ok(()), Err))
    }
}

impl ElasticIpApi for Fake {
    async fn look(&mut self, addresses: &[IpAddr]) -> Result<Assignments, ApiFailure> {
        self.ask("look".to_owned()).await?;
        let assigned = |address| {
            self.with(|world| match world.assigned.get(address) {
                None => Assignee::Nobody,
                Some((id, OWN)) => Assignee::Here { id: id.to_string() },
                Some((id, device)) => Assignee::Elsewhere { id: id.to_string(), device: (*device).to_owned() },
            })
        };
        Ok(addresses.iter().map(|address| (*address, Ok(assigned(address)))).collect())
    }

    async fn attach(&mut self, address: IpAddr) -> Result<(), ApiFailure> {
        self.ask("attach".to_owned()).await?;
        if self.with(|world| world.refused == Some(address)) {
            let text = "assign: no".to_owned();
            let wait = Duration::from_millis(50);
            return Err(ApiFailure { text, wait, is_ordered: false });
        }
        self.assign_to(address, OWN);
        if let Some(directives) = self.with(|world| world.removes.take()) {
            directives.send_modify(|directives| directives.retain(|vip, _| vip.address() != address));
        }
        Ok(())
    }

    async fn detach(&mut self, id: &str) -> Result<(), ApiFailure> {
        self.ask(format!("detach {id}")).await?;
        self.with(|world| world.assigned.retain(|_, (known, _)| known.to_string() != id));
        Ok(())
    }
}

struct Stage {
    api: Fake,
    backend: ElasticIpBackend,
    moves: watch::Receiver<Moves>,
}

fn vip() -> Vip {
    Vip::new([192, 0, 2, 1].into())
}

fn second() -> Vip {
    Vip::new([192, 0, 2, 2].into())
}

/// Of a holder whose entitlement lasts so long.
fn holder(millis: u64) -> Option<Order> {
    let until = Until::At(now() + Duration::from_millis(millis));
    Some(Order::Announce(Announcement { term: Some(7), ..Announcement::new(until) }))
}

impl Stage {
    /// `directive`: that for the first address; `None`: it is to be given up.
    fn start(directive: Option<Order>, api: Fake) -> Self {
        let (sync, mut backend, moves) = ElasticIpSync::new(api.clone(), &[vip()]);
        backend.apply(&directive.map(|directive| (vip(), directive)).into_iter().collect());
        tokio::spawn(sync.run());
        Self { api, backend, moves }
    }

    fn directive(&mut self, directive: Option<Order>) {
        self.backend.apply(&directive.map(|directive| (vip(), directive)).into_iter().collect());
    }

    /// It holds the lease for both addresses.
    fn hold_both(&mut self) {
        let both = [vip(), second()].into_iter().zip([holder(60_000), holder(60_000)]);
        self.backend.apply(&both.filter_map(|(vip, directive)| Some((vip, directive?))).collect());
    }

    async fn wait(&mut self, is_so: impl Fn(&Moved) -> bool + Send) {
        let changed = self.moves.wait_for(|moves| moves.get(&vip()).is_some_and(&is_so));
        tokio::time::timeout(DEADLINE, changed).await.unwrap().unwrap();
    }

    async fn wait_asked(&self, what: &str) {
        let asked = async {
            while !self.api.with(|world| world.asked.iter().any(|asked| asked == what)) {
                sleep_until(now() + Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, asked).await.unwrap();
    }
}

#[tokio::test]
async fn a_holder_binds_then_takes_the_address_and_gives_up_its_own() {
    let api = Fake::default();
    api.assign("other");
    let mut stage = Stage::start(Some(Order::HandsOff), api.clone());
    // Before it is bound the api is asked, and left as it is.
    stage.wait(|moved| moved.here == Some(false)).await;
    assert_eq!(api.changes(), Vec::<String>::new());
    stage.directive(holder(60_000));
    stage.wait(|moved| moved.here == Some(true)).await;
    assert_eq!(api.changes(), ["detach 1", "attach"]);
    stage.directive(None);
    stage.wait(|moved| moved.here == Some(false)).await;
    assert_eq!(api.changes(), ["detach 1", "attach", "detach 2"]);
}

#[tokio::test]
async fn who_gives_up_leaves_the_assignment_of_another_alone() {
    let api = Fake::default();
    let mut stage = Stage::start(holder(60_000), api.clone());
    stage.wait(|moved| moved.here == Some(true)).await;
    api.assign("other");
    stage.directive(None);
    stage.wait(|moved| moved.here == Some(false)).await;
    assert_eq!(api.changes(), ["attach"]);
}

#[tokio::test]
async fn what_is_lost_is_taken_back_after_a_renewal_alone() {
    let api = Fake::default();
    let mut stage = Stage::start(holder(60_000), api.clone());
    stage.wait(|moved| moved.here == Some(true)).await;
    api.assign("successor");
    stage.wait(|moved| moved.here == Some(false)).await;
    assert_eq!(api.changes(), ["attach"]);
    stage.directive(holder(61_000));
    stage.wait(|moved| moved.here == Some(true)).await;
    assert_eq!(api.changes(), ["attach", "detach 2", "attach"]);
}

#[tokio::test]
async fn an_entitlement_that_is_over_breaks_a_call_off() {
    let api = Fake::default();
    let mut stage = Stage::start(Some(Order::KeepLeftover), api.clone());
    stage.wait(|moved| moved.here == Some(false)).await;
    api.with(|world| {
        world.hangs = true;
        world.asked.clear();
    });
    stage.directive(holder(1_000));
    stage.wait_asked("look").await;
    sleep_until(now() + Duration::from_millis(1_100)).await;
    api.with(|world| world.hangs = false);
    // The call that hung is dropped: the next holder's are made.
    stage.directive(holder(60_000));
    stage.wait(|moved| moved.here == Some(true)).await;
    assert_eq!(api.changes(), ["attach"]);
}

#[tokio::test]
async fn trouble_is_published_and_over_with_the_first_success() {
    let api = Fake::default();
    let wait = Duration::from_millis(50);
    api.with(|world| world.failure = Some(ApiFailure { text: "list: no".to_owned(), wait, is_ordered: true }));
    let mut stage = Stage::start(holder(60_000), api.clone());
    stage.wait(|moved| moved.failure.as_deref() == Some("list: no")).await;
    api.with(|world| world.failure = None);
    stage.wait(|moved| *moved == Moved::new(true, Some(7))).await;
    assert_eq!(api.changes(), ["attach"]);
}

#[tokio::test]
async fn what_is_no_vip_any_more_is_removed_by_the_id_it_has_and_no_other() {
    let api = Fake::default();
    let mut stage = Stage::start(Some(Order::KeepLeftover), api.clone());
    stage.wait(|moved| moved.here == Some(false)).await;
    api.with(|world| world.removes = Some(stage.backend.directives.clone()));
    stage.hold_both();
    stage.wait_asked("detach 1").await;
    let is_moved = |moves: &Moves| moves.get(&second()).is_some_and(|moved| moved.here == Some(true));
    tokio::time::timeout(DEADLINE, stage.moves.wait_for(is_moved)).await.unwrap().unwrap();
    stage.wait(|moved| moved.here == Some(false)).await;
    assert_eq!(api.with(|world| world.assigned.keys().copied().collect::<Vec<_>>()), [second().address()]);
}

#[tokio::test]
async fn trouble_with_one_address_is_none_with_the_others() {
    let api = Fake::default();
    api.with(|world| world.refused = Some(vip().address()));
    let mut stage = Stage::start(Some(Order::KeepLeftover), api.clone());
    stage.hold_both();
    stage.wait(|moved| moved.failure.as_deref() == Some("assign: no")).await;
    let is_moved = |moves: &Moves| moves.get(&second()).is_some_and(|moved| moved.here == Some(true));
    tokio::time::timeout(DEADLINE, stage.moves.wait_for(is_moved)).await.unwrap().unwrap();
    // And that one is tried again.
    api.with(|world| world.refused = None);
    stage.wait(|moved| moved.here == Some(true) && moved.failure.is_none()).await;
}
