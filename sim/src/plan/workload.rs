//! The workloads that a plan can choose. [`crate::workloads`] has their clients.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    Actors,
    Amqp,
    Backups,
    Claims,
    Delays,
    Groups,
    HalfMessages,
    JetStream,
    Mqtt,
    Purges,
    Shares,
    Stomp,
    Transactions,
}

impl Workload {
    pub(crate) const ALL: [Workload; 10] = [
        Workload::Actors,
        Workload::Amqp,
        Workload::Backups,
        Workload::Delays,
        Workload::Groups,
        Workload::HalfMessages,
        Workload::Mqtt,
        Workload::Shares,
        Workload::Stomp,
        Workload::Transactions,
    ];

    /// The protocol that the brokers must enable for this workload, as the setting `protocols`
    /// names it.
    pub(crate) fn protocol(self) -> &'static str {
        match self {
            Workload::Actors | Workload::JetStream => "nats",
            Workload::Amqp | Workload::Purges => "amqp",
            Workload::HalfMessages => "rocketmq-remoting",
            Workload::Mqtt => "mqtt",
            Workload::Stomp | Workload::Claims => "stomp",
            Workload::Backups
            | Workload::Delays
            | Workload::Groups
            | Workload::Shares
            | Workload::Transactions => "kafka",
        }
    }
}
