//! The header of a load balancer, and the files and hashes of other brokers. Every rule that they
//! produce is valid.
#![no_main]

pub use access;
use access::{Acl, Credential, Policy, PolicyChange};

// The parsers alone, because their crates would bring the whole broker into the build.
extern crate self as broker;
extern crate self as gateway;

#[path = "../../crates/edge/listeners/src/proxy/header.rs"]
mod header;
#[path = "../../crates/protocols/mqtt/src"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod mqtt {
    pub mod mosquitto;
}

#[derive(Debug, Default)]
pub struct Accounts {
    users: Vec<(String, Credential)>,
    rules: Vec<Acl>,
}

impl Accounts {
    fn check_name(name: &str) -> Result<(), &'static str> {
        if name.is_empty() {
            Err("it is empty")
        } else {
            Ok(())
        }
    }
}

/// Every file has this text.
struct Same<'a>(&'a str);

impl mqtt::mosquitto::Files for Same<'_> {
    fn read(&mut self, _: &str) -> Result<String, String> {
        Ok(self.0.to_owned())
    }

    fn list(&mut self, _: &str) -> Result<Vec<String>, String> {
        Ok(vec!["a.conf".to_owned()])
    }
}

fn check(data: &[u8]) {
    assert_ne!(
        header::parse(data),
        Some(header::ParsedHeader::Incomplete(0))
    );
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    drop(Credential::from_rabbitmq_hash(text, None));
    for config in [text, "password_file a", "acl_file a"] {
        let Ok(it) = mqtt::mosquitto::translate(config, &mut Same(text)) else {
            continue;
        };
        let is_short =
            |it: &Acl| it.name.len().max(it.principal.len()) < access::limits::NAME_BYTES_MAX;
        for rule in it.accounts.rules.into_iter().filter(is_short) {
            assert_eq!(
                Policy::default().check(&PolicyChange::AddAcl(rule.clone())),
                Ok(()),
                "{rule}"
            );
        }
    }
}

fn seeds() -> Vec<Vec<u8>> {
    [
        &b"PROXY TCP4 10.0.0.7 10.0.0.1 4711 1883\r\n"[..],
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x07\x0a\0\0\x01\x12\x67\0\x01",
        b"listener 1883 ::1\ninclude_dir a\nmax_connections 5",
        b"user ann\ntopic read a/#\npattern deny b-%c/%u\npattern c-%u",
        b"ann:$7$101$AAAA$AAAA",
    ]
    .map(<[u8]>::to_vec)
    .into()
}

walser_fuzz::target!(check, seeds);
