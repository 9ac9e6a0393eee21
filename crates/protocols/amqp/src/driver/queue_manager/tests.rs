//! A change of the topology ends with the login that has asked for it.

use std::net::Ipv4Addr;

use broker::access::PolicyChange;
use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use broker::topology::TopologyRequest;
use gateway::Agent;

use crate::driver::tests::run;

#[test]
fn a_change_that_was_permitted_before_its_user_was_deleted_has_no_effect() {
    run(async |bench| {
        let admin = bench.connection.agent();
        let gateway = admin.gateway();
        let creation = PolicyChange::set_password("eve", "secret", [1; 16]);
        admin.change_policy(creation).await.unwrap();
        let origin = ConnectionInfo::new(FrontEnd::Amqp, Ipv4Addr::LOCALHOST.into());
        let caller = gateway.guard().log_in("eve", "secret", origin).await;
        let eve = Agent::new(gateway.clone(), caller.unwrap(), "test".into());
        let add_host = async |name: &str| {
            let manager = bench.connection.queue_manager();
            let request = TopologyRequest::AddHost(name.into());
            manager
                .change_topology_for(Some(&eve), &gateway.image(), request)
                .await
        };
        add_host("early").await.unwrap();

        admin.delete_user("eve").await.unwrap();
        let refusal = add_host("late").await.unwrap_err();
        assert!(refusal.message.contains("login"), "{refusal}");
    });
}
