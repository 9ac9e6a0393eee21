//! Turns the limits and the listeners of Mosquitto into settings with which a node starts.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;

/// The ranges of Walser's settings.
const CONNECTIONS: RangeInclusive<u64> = 1..=i32::MAX as u64;
const IN_FLIGHT: RangeInclusive<u64> = 1..=4_096;
const PACKET_BYTES: RangeInclusive<u64> = 1_024..=16 << 20;

/// `message_size_limit` counts only the payload. A packet also has a name and properties.
const HEADER_BYTES: u64 = 4_096;

/// The limits that a configuration sets. In Mosquitto, 0 and -1 set none.
#[derive(Default)]
pub(super) struct Limits {
    connections: Option<u64>,
    in_flight: Option<u64>,
    packet_bytes: Option<u64>,
    payload_bytes: Option<u64>,
}

impl Limits {
    /// Takes an option of `mosquitto.conf` if it is a limit. Returns whether it is one.
    pub(super) fn read(&mut self, name: &str, value: &str) -> bool {
        let number = value.parse().ok().map(NonZeroU64::get);
        match name {
            // Each listener has its own, and Walser has one for all.
            "max_connections" => {
                self.connections = self
                    .connections
                    .into_iter()
                    .chain(number)
                    .reduce(u64::saturating_add);
            }
            "max_inflight_messages" => self.in_flight = number,
            "max_packet_size" => self.packet_bytes = number,
            "message_size_limit" => self.payload_bytes = number,
            _ => return false,
        }
        true
    }

    fn requested_packet_bytes(&self) -> Option<u64> {
        let of_payload = self
            .payload_bytes
            .map(|bytes| bytes.saturating_add(HEADER_BYTES));
        self.packet_bytes.into_iter().chain(of_payload).min()
    }

    pub(super) fn packet_bytes(&self) -> Option<u32> {
        clamp_to(self.requested_packet_bytes()?, &PACKET_BYTES)
            .try_into()
            .ok()
    }

    /// The settings for these limits, each as `NAME=VALUE`. A value outside Walser's range is
    /// clamped, and gets a note.
    pub(super) fn settings(&self, notes: &mut Vec<String>) -> Vec<String> {
        let mut settings = Vec::new();
        for (name, requested, range) in [
            ("mqtt.max.connections", self.connections, CONNECTIONS),
            ("mqtt.max.inflight", self.in_flight, IN_FLIGHT),
            (
                "mqtt.max.packet.bytes",
                self.requested_packet_bytes(),
                PACKET_BYTES,
            ),
        ] {
            let Some(requested) = requested else { continue };
            let value = clamp_to(requested, &range);
            if value != requested {
                notes.push(format!(
                    "{name} cannot be {requested}, so it becomes {value}"
                ));
            }
            settings.push(format!("{name}={value}"));
        }
        settings
    }
}

fn clamp_to(requested: u64, range: &RangeInclusive<u64>) -> u64 {
    requested.clamp(*range.start(), *range.end())
}

/// Leaves out the addresses that another one covers, because a node cannot bind both.
pub(super) fn bindable_addresses(addresses: &[String]) -> Vec<&str> {
    let mut bindable = Vec::new();
    for address in addresses {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let has_listener_on = |other_host: &str| {
            host != other_host && addresses.contains(&format!("{other_host}:{port}"))
        };
        let is_covered =
            has_listener_on("[::]") || (!host.starts_with('[') && has_listener_on("0.0.0.0"));

        if !is_covered && !bindable.contains(&address.as_str()) {
            bindable.push(address.as_str());
        }
    }
    bindable
}
