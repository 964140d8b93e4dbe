//! The status pages of a node, and the queries of docs/dashboard.json.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::Fixture;
use crate::cluster::Cluster;
use crate::parts::browser;
use crate::paths;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The width of a typical phone, in CSS pixels.
const PHONE_WIDTH: u32 = 390;

// The nodes by their role. `Fixture` makes n1 the leader.
const LEADER: u8 = 1;
const FOLLOWER: u8 = 2;
const DRAINED_NODE: u8 = 3;

/// The dashboard has data, and the status pages describe a leader, a follower and a drained node.
pub(crate) fn pages(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::new(cluster)?;
    expect_dashboard_data(&fixture)?;

    expect_page(&fixture, LEADER, "/", "<h1>n1</h1><p>serving 1 VIP</p>")?;
    expect_page(&fixture, FOLLOWER, "/", "<h1>n2</h1><p>follower; n1 holds the lease</p>")?;
    expect_layout(&fixture)?;
    expect_sorting_and_filter(&fixture)?;

    // A drained node is still ready.
    Control::of(cluster.site.node(DRAINED_NODE)?).drain()?;
    expect_page(&fixture, DRAINED_NODE, "/", "<h1>n3</h1><p>drained</p>")?;
    expect_page(&fixture, DRAINED_NODE, "/readyz", "OK\n 200")?;

    // The leader serves the other pages. The status port offers no way to drain.
    expect_page(&fixture, LEADER, "/status", "\"holder\": \"n1\"")?;
    expect_page(&fixture, LEADER, "/readyz", "OK\n 200")?;
    expect_page(&fixture, LEADER, "/healthz", "OK\n 200")?;
    expect_page(&fixture, LEADER, "/drain", "\n 404")?;

    // SIGUSR1 prints the status.
    let leader = fixture.vipcasts.first().context("no vipcast")?;
    leader.signal(Signal::USR1)?;
    leader.log().wait_line(
        leader.start_offset(),
        &["lease   kube-system/plndr-cp-lock: held by this node, n1"],
        TIMEOUT,
    )?;

    // A node whose API server is down is not ready.
    cluster.server(FOLLOWER)?.kill();
    wait::until("the follower to be unready", TIMEOUT * 2, || {
        expect_page(&fixture, FOLLOWER, "/readyz", "n2 is not ready (state: unhealthy)")?;
        expect_page(&fixture, FOLLOWER, "/readyz", "\n 503")
    })
}

/// Fails unless a node's page contains `expected`. The page ends with a space and the HTTP status code.
fn expect_page(fixture: &Fixture, node: u8, path: &str, expected: &str) -> Result<()> {
    let page = fixture.page(node, path)?;
    ensure!(page.contains(expected), "{path} lacks {expected:?}: {page}");
    Ok(())
}

/// Every query of the dashboard returns data.
fn expect_dashboard_data(fixture: &Fixture) -> Result<()> {
    let dashboard: Value = serde_json::from_str(include_str!("../../../../../docs/dashboard.json"))?;
    let panels = dashboard.pointer("/panels").and_then(Value::as_array).context("no panels")?;
    let targets = panels.iter().filter_map(|panel| panel.get("targets")?.as_array()).flatten();
    for expression in targets.filter_map(|target| target.get("expr")?.as_str()) {
        // Grafana would fill in this variable.
        let expression = expression.replace("$cluster", ".*");
        wait::until(&expression, TIMEOUT, || {
            ensure!(!fixture.prometheus.query(&expression)?.is_empty(), "the query returns no data");
            Ok(())
        })?;
    }
    Ok(())
}

/// Uses the table of addresses in a browser, under the page's Content-Security-Policy.
fn expect_sorting_and_filter(fixture: &Fixture) -> Result<()> {
    const STEPS: &str = "
        const addresses = () => [...page.querySelector('#addresses tbody').rows].map(row => row.cells[0].textContent);
        const filter = text => {
            page.querySelector('input').value = text;
            page.querySelector('input').dispatchEvent(new Event('input'));
            return addresses();
        };
        const sort = () => {
            page.querySelector('th button').click();
            return addresses();
        };
        const isStyled = getComputedStyle(page.body).margin === '0px';
        return [filter('10.90'), sort(), sort(), filter('SHOP n2'), isStyled, page.hasRun ?? false].join(' | ')";
    let expected = [
        "10.90.0.10,10.90.0.100,10.90.0.9,10.90.0.10",
        "10.90.0.9,10.90.0.10,10.90.0.10,10.90.0.100",
        "10.90.0.100,10.90.0.10,10.90.0.10,10.90.0.9",
        "10.90.0.9",
        "true",
        "false",
    ];

    // The fixture has only one VIP, so the content is the unit test's. The policy must block the added script.
    let served = fixture.page(LEADER, "/")?;
    let (head, _) = served.split_once("<main").context("the page has no content")?;
    let (_, script) = served.split_once("</main>").context("the page is incomplete")?;
    let content = include_str!("../../../../../src/daemon/status/example.html");
    let page = format!("{head}{content}{script}<script>document.hasRun = true</script>");

    let results = browser::evaluate(&fixture.monitor, &page, PHONE_WIDTH, STEPS)?;
    ensure!(results == expected.join(" | "), "the steps gave {results}");
    Ok(())
}

/// Returns the target of the link whose text is `n1`.
fn link_to_n1(html: &str) -> Option<&str> {
    html.split("<a href=\"").find_map(|anchor| {
        let (target, _) = anchor.split_once("\">n1</a>")?;
        Some(target)
    })
}

/// Checks in a browser that the pages fit a phone's width and that n2's page links to n1's.
fn expect_layout(fixture: &Fixture) -> Result<()> {
    for number in [LEADER, FOLLOWER] {
        let script = "return page.documentElement.scrollWidth";
        let width: u32 =
            browser::evaluate(&fixture.monitor, &fixture.page(number, "/")?, PHONE_WIDTH, script)?.parse()?;
        ensure!(width == PHONE_WIDTH, "n{number}'s page is {width} pixels wide on a phone of {PHONE_WIDTH}");
    }

    let page = fixture.page(FOLLOWER, "/")?;
    let link = link_to_n1(&page).context("n2's page has no link to n1's")?;
    let linked_page = fixture.monitor.exec("curl", &["--silent", "--show-error", link])?;
    ensure!(linked_page.contains("<h1>n1</h1>"), "{link} leads to {linked_page}");

    // The screenshot is taken only on request, and asserts nothing.
    if let Some(file) = paths::screenshot() {
        browser::screenshot(&fixture.monitor, link, &file)?;
    }
    Ok(())
}
