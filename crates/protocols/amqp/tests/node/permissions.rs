//! What other protocols may do with the topic of a queue, and whether `walser acl test` gives the
//! answers that AMQP's requests get.

use std::net::Ipv4Addr;
use std::sync::Arc;

use broker::access::{ANONYMOUS, Acl, Action, PolicyChange, Resource, ResourceKind};
use broker::config::{AMQP_ONLY, BrokerConfig, Settings};
use broker::{
    AlterConfigRequest, Broker, Endpoint, RequestedChange, RequestedEdit, SecurityProtocol,
};
use env::sim::Sim;
use gateway::{Agent, Gateway};
use insight::permission::{self, PermissionQuery};
use metadata::ConfigResource;
use walser_amqp::AmqpAgent;
use walser_amqp::session::connection::{NewExchange, NewQueue, VhostConnection};

const ADMIN: &str = "User:admin";

/// A node that checks permissions. Its user is `ANONYMOUS`, which needs no login.
struct Site {
    broker: Arc<Broker>,
    user: AmqpAgent,
    operator: AmqpAgent,
}

impl Site {
    async fn start(sim: &Sim) -> Site {
        let mut settings = Settings::new();
        for flag in [
            "log.dirs=/data",
            "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT",
            "share.coordinator.state.topic.num.partitions=1",
        ] {
            settings.set_flag(flag).unwrap();
        }

        let config = BrokerConfig::from_settings(settings).unwrap();
        let name = "PLAINTEXT".to_owned();
        let host = "127.0.0.1".to_owned();
        let endpoint = Endpoint {
            name,
            host,
            port: 1,
            security: SecurityProtocol::Plaintext,
        };
        let starting = Broker::prepare_start(sim.env(), config, vec![endpoint])
            .await
            .unwrap();
        let broker = starting.finish().await.unwrap();

        let pipes = client::Pipes(Arc::new(|| {
            env::net::Stream::Simulated(tokio::io::duplex(1).0)
        }));
        let gateway = Gateway::start(broker.clone(), pipes);
        insight::attach(&gateway);
        walser_amqp::attach(&gateway);
        let agent = |caller| AmqpAgent::new(Agent::new(gateway.clone(), caller, "test".into()));
        let user = agent(gateway.guard().anonymous(Ipv4Addr::LOCALHOST.into()));
        Site {
            broker,
            user,
            operator: agent(gateway.guard().local_node_caller()),
        }
    }

    async fn set_acls(&self, acls: impl IntoIterator<Item = Acl>) {
        let policy = self.broker.guard().policy();
        let removals = policy.acls().iter().cloned().map(PolicyChange::RemoveAcl);
        let changes = removals
            .chain(acls.into_iter().map(PolicyChange::AddAcl))
            .collect();
        self.operator.change_policy(changes).await.unwrap();
    }

    /// The answer of `walser acl test`.
    fn test(&self, principal: &str, action: Action, name: &str) -> bool {
        let query = PermissionQuery {
            principal: principal.to_owned(),
            address: Ipv4Addr::LOCALHOST.into(),
            client_id: String::new(),
            action,
            kind: ResourceKind::Topic,
            name: name.to_owned(),
        };
        permission::explain_permission(&self.operator, &query)
            .unwrap()
            .allowed
    }

    /// Whether a principal may use a topic as Kafka, HTTP and RocketMQ do.
    fn may(&self, principal: &str, action: Action, topic: &str) -> bool {
        let who = (principal, Ipv4Addr::LOCALHOST.into());
        self.broker
            .guard()
            .permits_principal(who, action, Resource::topic(topic))
    }
}

fn allowing(principal: &str, action: Action, name: &str) -> Acl {
    Acl::allowing(principal, action, Resource::topic(name))
}

async fn declare(connection: &VhostConnection, queue: NewQueue<'_>) -> String {
    connection
        .declare_queue(queue)
        .await
        .unwrap()
        .0
        .declaration
        .name
        .local
        .to_string()
}

fn durable(name: &str) -> NewQueue<'_> {
    NewQueue {
        name,
        is_durable: true,
        ..NewQueue::default()
    }
}

fn exclusive(name: &str) -> NewQueue<'_> {
    NewQueue {
        name,
        is_exclusive: true,
        ..NewQueue::default()
    }
}

#[tokio::test]
async fn no_wildcard_lets_another_protocol_read_an_exclusive_queue() {
    let sim = Sim::new(1);
    let site = Site::start(&sim).await;
    site.set_acls([allowing("User:*", Action::All, "*")]).await;
    let owner = site.user.clone().connect("/").unwrap();

    for name in ["", "replies"] {
        let queue = declare(&owner, exclusive(name)).await;
        for action in [Action::Read, Action::Delete, Action::AlterConfigs] {
            assert!(
                !site.may("User:eve", action, &queue),
                "{action:?} on {queue}"
            );
            assert!(
                !site.test("User:eve", action, &queue),
                "the test of {action:?} on {queue}"
            );
        }
        assert!(
            site.may("User:eve", Action::Write, &queue),
            "a reply may come over Kafka"
        );
        assert!(
            site.may(ADMIN, Action::Read, &queue),
            "a super user may look"
        );
        assert!(
            owner.authorized_queue(&queue, Action::Read).is_ok(),
            "its connection reads {queue}"
        );
    }

    declare(&owner, durable("shared")).await;
    assert!(site.may("User:eve", Action::Read, "shared"));
}

#[tokio::test]
async fn a_queue_that_only_a_pattern_allows_gets_no_records_of_other_protocols() {
    let sim = Sim::new(1);
    let site = Site::start(&sim).await;
    let patterns = [Action::Create, Action::Write, Action::Read]
        .map(|action| allowing(ANONYMOUS, action, "amqp:/.*"));
    let others = [
        allowing("User:shop", Action::All, "*"),
        allowing(ANONYMOUS, Action::Create, "own"),
    ];
    site.set_acls(patterns.into_iter().chain(others)).await;

    let connection = site.user.clone().connect("/").unwrap();
    declare(&connection, durable("payments")).await;
    assert!(
        !site.may("User:shop", Action::Write, "payments"),
        "the queue would get its records"
    );
    assert!(
        !site.may(ADMIN, Action::Write, "payments"),
        "a producer may be a super user"
    );
    assert!(
        !site.may("User:shop", Action::Read, "payments"),
        "it would take the queue's messages"
    );
    assert!(connection.require_publish_to_queue("payments").is_ok());
    assert!(
        connection
            .authorized_queue("payments", Action::Read)
            .is_ok()
    );

    declare(&connection, durable("own")).await;
    assert!(
        site.may("User:shop", Action::Write, "own"),
        "its user may create that topic"
    );

    let sharing = AlterConfigRequest {
        resource: ConfigResource::Topic("payments".to_owned()),
        change: RequestedChange::Incremental(vec![(AMQP_ONLY.to_owned(), RequestedEdit::Delete)]),
    };
    site.broker
        .settings()
        .alter(vec![sharing], &broker::SubmitMode::Apply)
        .await
        .remove(0)
        .unwrap();
    assert!(
        site.may("User:shop", Action::Write, "payments"),
        "an operator has shared it"
    );
}

/// Up to five ACLs that overlap in many ways.
fn generated_acls(random: &dyn env::Random) -> Vec<Acl> {
    const NAMES: [&str; 16] = [
        "*",
        "jobs",
        "j…",
        "mine",
        "events",
        "_amqp-…",
        "@/x",
        "@/…",
        "@a-2Db/x",
        "@purge:jobs",
        "amqp:/.*",
        "amqp:/^jobs$",
        "amqp:/^x$",
        "amqp:/^amq\\.default$",
        "amqp:a-2Db/.*",
        "",
    ];
    const ACTIONS: [Action; 6] = [
        Action::Read,
        Action::Write,
        Action::Create,
        Action::Delete,
        Action::Describe,
        Action::All,
    ];
    let below = |count: usize| usize::try_from(random.next_u64() % 1_000_003).unwrap() % count;

    let acl = |_| match NAMES[below(NAMES.len())] {
        "" => Acl::allowing(ANONYMOUS, Action::Create, Resource::CLUSTER),
        name if name.starts_with("amqp:") => allowing(ANONYMOUS, ACTIONS[below(3)], name),
        name => Acl {
            is_prefix: name.ends_with('…'),
            allows: below(3) > 0,
            ..allowing(
                [ANONYMOUS, "User:*"][below(2)],
                ACTIONS[below(6)],
                name.trim_end_matches('…'),
            )
        },
    };
    (0..=below(5)).map(acl).collect()
}

#[tokio::test]
async fn the_test_of_a_permission_answers_as_the_request_does() {
    let sim = Sim::new(1);
    let site = Site::start(&sim).await;
    let events = broker::CreateTopic {
        name: "events".to_owned(),
        ..Default::default()
    };
    site.operator.create_topic(events).await.unwrap();
    site.operator.add_vhost("a-b").await.unwrap();
    let mut owners = Vec::new();
    for host in ["/", "a-b"] {
        let owner = site.operator.clone().connect(host).unwrap();
        for queue in [durable("jobs"), durable("events"), exclusive("mine")] {
            declare(&owner, queue).await;
        }
        let exchange = NewExchange {
            name: "x",
            kind: "direct",
            ..NewExchange::default()
        };
        owner.declare_exchange(exchange).await.unwrap();
        owners.push(owner);
    }

    let mut answers = [0, 0];
    for _ in 0..200 {
        let acls = generated_acls(&*sim.env().random);
        site.set_acls(acls.clone()).await;
        let mut compare = |action, name: &str, is_allowed: bool| {
            assert_eq!(
                site.test(ANONYMOUS, action, name),
                is_allowed,
                "{action:?} {name}: {acls:#?}"
            );
            answers[usize::from(is_allowed)] += 1;
        };

        for (host, typed, escaped) in [("/", "", ""), ("a-b", "a-b", "a-2Db")] {
            let connection = site.user.clone().connect(host).ok();
            for action in [
                Action::Read,
                Action::Write,
                Action::Create,
                Action::Delete,
                Action::Describe,
            ] {
                for queue in ["jobs", "events", "mine"] {
                    let is_allowed = connection.as_ref().is_some_and(|connection| match action {
                        Action::Write => connection.require_publish_to_queue(queue).is_ok(),
                        _ => connection.authorized_queue(queue, action).is_ok(),
                    });
                    compare(action, &format!("amqp:{typed}/{queue}"), is_allowed);
                }

                let is_allowed = connection
                    .as_ref()
                    .is_some_and(|connection| connection.authorized_exchange("x", action).is_ok());
                compare(action, &format!("@{escaped}/x"), is_allowed);
                compare(action, &format!("amqp:{typed}/x"), is_allowed);
            }

            if let Some(connection) = connection.filter(|_| host == "/") {
                let outcome = connection.purge_queue("jobs").await;
                let is_denied = outcome.is_err_and(|error| error.is(gateway::Kind::Denied));
                compare(Action::Read, "@purge:jobs", !is_denied);
            }
        }
    }
    assert!(
        answers.iter().all(|count| *count > 500),
        "the cases are one-sided: {answers:?}"
    );
}
