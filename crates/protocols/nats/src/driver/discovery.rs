//! Tells NATS clients where the nodes are, and sends them to the others when this one stops.

use super::router::SubjectRouter;
use env::clock::sleep;

use super::sink::Notice;

impl SubjectRouter {
    /// Tells the cluster where NATS clients reach this node.
    pub(crate) fn advertise(&self, address: String) {
        self.set_address(&mut self.table.write(), Some(address));
        self.used.notify_one();
    }

    /// Where NATS clients reach the live nodes, and whether this one is about to stop.
    pub(crate) fn advertised(&self) -> (Vec<String>, bool) {
        let table = self.table.read();
        (
            table
                .address
                .iter()
                .chain(table.others.values().flat_map(|it| &it.address))
                .cloned()
                .collect(),
            table.is_leaving,
        )
    }

    /// Warns the clients of subjects that this node stops, and then ends their connections one after the other.
    pub(crate) async fn send_clients_away(&self, can_serve: bool) {
        const STEPS: u32 = 20;
        let all = || Vec::from_iter(self.table.read().clients.values().map(|it| it.sink.clone()));
        {
            let mut table = self.table.write();
            table.is_leaving = true;
            if table.address.is_some() {
                self.set_address(&mut table, None);
            }
        }

        for sink in &all() {
            sink.notify(Notice::Changed);
        }

        // Without another node, they have nowhere to go.
        let has_others = !self.advertised().0.is_empty() && can_serve;
        let step =
            self.node().config().nats.lame_duck / if has_others { STEPS } else { 20 * STEPS };

        for left in (1..=STEPS as usize).rev() {
            let sinks = all();
            let count = if left > STEPS as usize / 2 { 0 } else { sinks.len().div_ceil(left) };
            sinks.iter().take(count).for_each(|it| it.notify(Notice::End));
            if !sinks.is_empty() {
                sleep(step).await;
            }
        }
    }
}
