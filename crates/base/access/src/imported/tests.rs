//! Hashes that another implementation has made of one password.

use crate::{Credential, Policy, PolicyChange, ScramHash};

const RABBITMQ: [&str; 3] = [
    "kI3GCqRGmQczlAqvk1F/BgE7o1IKCiYD7K4Yf8LaCJMScJvK",
    "kI3GCju7UUeJWBsL5Ep4tNOQuhC9U4Pw0ReHr9KQ3bAfhv+yjfu61Yi5fGDFSDHDagxz6MENhBXyqMdxjfsh7+Qe6t4=",
    "kI3GClsFnrIfRa/hk1s1NnQCOsY=",
];
const MOSQUITTO: [&str; 2] = [
    "$6$dHdlbHZlIGJ5dGVz$aSLCHi58HNUxgRbgjJi9XYlERF+Gca5Z9yrk/JkGSq+Z8IEZmGHvPRdj3435pTTIKfQX/a95Yk7e8iPEeLu/Bw==",
    "$7$101$dHdlbHZlIGJ5dGVz$6RqimjNUAf4K79akqm/NRUADauGvkm/KmXhajI9V5vcPdbXE34YbmsIWlGmr2v6zJgUq/mfCo9Hm/hXMdPNcCA==",
];

#[test]
fn each_scheme_accepts_its_password_and_no_other() {
    let rabbitmq = RABBITMQ.map(|it| Credential::from_rabbitmq_hash(it, None).unwrap());
    assert_eq!(
        rabbitmq.clone().map(|it| it.to_rabbitmq().unwrap().0),
        RABBITMQ
    );
    for credential in rabbitmq
        .into_iter()
        .chain(MOSQUITTO.map(|it| Credential::from_mosquitto_hash(it).unwrap()))
    {
        let accepts = |it: &str| credential.verify_password(ScramHash::Imported, it.as_bytes());
        assert_eq!(
            ["pässword", "password", ""].map(accepts),
            [true, false, false]
        );
    }
}

#[test]
fn a_damaged_hash_is_refused() {
    for text in [
        "",
        "plain",
        "$6$$",
        "$7$0$AAAA$AAAA",
        "$argon2id$v=19$m=1",
        &MOSQUITTO[1][..90],
    ] {
        assert!(Credential::from_mosquitto_hash(text).is_err(), "{text}");
    }
    for (text, algorithm) in [
        ("", None),
        ("AAAA", None),
        (RABBITMQ[0], Some("rabbit_password_hashing_md5")),
    ] {
        assert!(
            Credential::from_rabbitmq_hash(text, algorithm).is_err(),
            "{text}"
        );
    }
}

#[test]
fn a_new_password_replaces_the_imported_one_for_good() {
    let credential = Credential::from_mosquitto_hash(MOSQUITTO[0]).ok();
    let import = PolicyChange::SetCredential {
        user: "ann".to_owned(),
        hash: ScramHash::Imported,
        credential,
    };
    let mut policy = Policy::default();
    assert_eq!(policy.check(&import), Ok(()));
    policy.apply(&import);
    policy.apply(&PolicyChange::set_password("ann", "new", "salt")[0]);
    assert_eq!(
        Vec::from_iter(policy.users()["ann"].keys()),
        [&ScramHash::Sha256]
    );
    assert!(policy.check(&import).is_err());
}
