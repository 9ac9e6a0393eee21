//! When the pages of a listing share a ranking, on a node with a simulated machine.

use std::cell::Cell;
use std::net::Ipv4Addr;

use broker::access::PolicyChange;
use broker::config::{BrokerConfig, Settings};
use broker::{Broker, Endpoint, SecurityProtocol};
use env::sim::Sim;
use gateway::Gateway;

use super::*;

const ROW_COUNT: usize = 100;
const PAGE_ROWS: usize = 10;
const RANKING_TIME: Duration = Duration::from_millis(200);

/// A node with a listing of the numbers below [`ROW_COUNT`].
struct Site {
    sim: Sim,
    agent: Agent,
    ranking_count: Cell<usize>,
}

impl Site {
    async fn start() -> Site {
        let sim = Sim::new(7);
        let mut settings = Settings::new();
        settings.set_flag("log.dirs=/data").unwrap();
        let config = BrokerConfig::from_settings(settings).unwrap();
        let endpoint = Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 1,
            security: SecurityProtocol::Plaintext,
        };
        let starting = Broker::prepare_start(sim.env(), config, vec![endpoint]).await;
        let broker = starting.unwrap().finish().await.unwrap();

        // Nothing here asks a Kafka front end.
        let pipes = client::Pipes(Arc::new(|| {
            env::net::Stream::Simulated(tokio::io::duplex(1).0)
        }));
        let gateway = Gateway::start(broker, pipes);
        let caller = gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into());
        Site {
            sim,
            agent: Agent::new(gateway, caller, "test".into()),
            ranking_count: Cell::new(0),
        }
    }

    /// Reads and checks the page at `offset`. Returns how often the listing was ranked so far.
    async fn read(&self, agent: &Agent, query: &'static str, offset: usize) -> usize {
        let rank = |rows: Range<usize>| {
            self.ranking_count.set(self.ranking_count.get() + 1);
            self.sim.clock.advance(RANKING_TIME);
            let all_rows = Vec::from_iter(0..ROW_COUNT);
            std::future::ready(Ok(Listing::paginate(agent, all_rows, rows, Vec::new())))
        };
        let rows = offset..offset + PAGE_ROWS;
        let page = read_page(agent, query, rows.clone(), rank).await.unwrap();

        assert_eq!(page.items, Vec::from_iter(rows));
        assert_eq!(page.total, ROW_COUNT);
        self.ranking_count.get()
    }
}

#[tokio::test]
async fn all_pages_after_the_first_share_one_ranking() {
    let site = Site::start().await;
    assert_eq!(site.read(&site.agent, "", 0).await, 1);
    for offset in (PAGE_ROWS..ROW_COUNT).step_by(PAGE_ROWS) {
        assert_eq!(site.read(&site.agent, "", offset).await, 2);
    }

    // The last page has freed the ranking.
    assert_eq!(site.read(&site.agent, "", 10).await, 3);

    // So does a first page.
    assert_eq!(site.read(&site.agent, "", 0).await, 4);
    assert_eq!(site.read(&site.agent, "", 10).await, 5);

    site.sim.clock.advance(10 * RANKING_TIME);
    assert_eq!(site.read(&site.agent, "", 20).await, 6, "it has expired");
}

#[tokio::test]
async fn a_ranking_serves_only_its_query_and_permissions() {
    let site = Site::start().await;
    assert_eq!(site.read(&site.agent, "", 10).await, 1);
    assert_eq!(site.read(&site.agent, "orders", 10).await, 2);

    let gateway = site.agent.gateway();
    let caller = gateway
        .guard()
        .anonymous(Ipv4Addr::new(127, 0, 0, 2).into());
    let other_agent = Agent::new(gateway.clone(), caller, "test".into());
    assert_eq!(site.read(&other_agent, "", 10).await, 3);
    assert_eq!(site.read(&site.agent, "", 20).await, 3);

    let new_user = PolicyChange::set_password("ops", "secret", b"salt");
    site.agent.change_policy(new_user).await.unwrap();
    assert_eq!(site.read(&site.agent, "", 30).await, 4);
}
