//! Which renewals a running listener loads, and which it refuses.

use std::path::Path;
use std::time::Duration;

use env::sim::Sim;
use metadata::SecurityProtocol;
use rcgen::KeyUsagePurpose::CrlSign;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use super::*;

const HOST: &str = "broker.example.com";
const IN_CLUSTER: CertificateAudience<'_> = CertificateAudience {
    host: Some(HOST),
    has_nodes: true,
};
const FOR_CLIENTS: CertificateAudience<'_> = CertificateAudience {
    has_nodes: false,
    ..IN_CLUSTER
};
/// The simulated clock starts in 2026.
const VALID: [i32; 2] = [2025, 2028];

struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Ca {
    fn new(name: &str, parent: Option<&Ca>) -> Ca {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Ca {
            pem: certificate.unwrap().pem(),
            issuer: Issuer::new(params, key),
        }
    }

    /// A key and its certificate, which is valid from the first year until the second.
    fn issue_for(&self, hosts: &[&str], [from, until]: [i32; 2]) -> String {
        let key = KeyPair::generate().unwrap();
        let hosts = Vec::from_iter(hosts.iter().map(|host| (*host).to_owned()));
        let mut params = CertificateParams::new(hosts).unwrap();
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        key.serialize_pem() + &params.signed_by(&key, &self.issuer).unwrap().pem()
    }

    fn issue_with(&self, change: impl FnOnce(&mut CertificateParams)) -> String {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
        change(&mut params);
        key.serialize_pem() + &params.signed_by(&key, &self.issuer).unwrap().pem()
    }

    fn issue(&self) -> String {
        self.issue_for(&[HOST], VALID)
    }
}

struct Listener {
    sim: Sim,
    keyring: Keyring,
    audience: CertificateAudience<'static>,
}

impl Listener {
    fn start(keys: &str, trusted: Option<&Ca>, audience: CertificateAudience<'static>) -> Listener {
        let sim = Sim::new(1);
        let env = sim.env();
        env.disk.create_dir_all(Path::new("/tls")).unwrap();
        let store = |path: &str, text: &str| {
            env.disk.replace(Path::new(path), text.as_bytes()).unwrap();
            KeyStoreSource::File(path.into(), Secret::default())
        };
        let settings = ListenerSecurity {
            name: "SSL".to_owned(),
            protocol: SecurityProtocol::Tls,
            tls: TlsSettings {
                keystore: Some(store("/tls/keys", keys)),
                truststore: trusted.map(|ca| store("/tls/trust", &ca.pem)),
                ..TlsSettings::default()
            },
            client_auth: ClientAuth::None,
            mapping_rules: None,
            mechanisms: Vec::new(),
            plain_users: Default::default(),
            oauth: None,
            reauth_ms_max: None,
        };

        let folder = SecurityDir::in_data_dir(Path::new("/data"));
        let revoked = Arc::new(RevokedKeys::load(&env, &folder));
        let keyring = Keyring::open(&env, &settings, None, &folder, revoked).unwrap();
        Listener {
            sim,
            keyring,
            audience,
        }
    }

    /// Makes a pass over the files. Returns the refusal, and checks that the key has changed
    /// otherwise.
    fn pass(&self) -> Result<(), String> {
        let key_id = || {
            self.keyring.tls_configs.load().material.chain[0]
                .key_id
                .clone()
        };
        let before = key_id();
        let _ = self.keyring.reload(&self.sim.env(), None, self.audience);
        let refusal = self.keyring.rejection.lock().clone();
        assert_eq!(key_id() == before, refusal.is_some(), "{refusal:?}");
        refusal.map_or(Ok(()), |error| Err(error.to_string()))
    }

    fn write(&self, path: &str, text: &str) -> Result<(), String> {
        self.sim
            .env()
            .disk
            .replace(Path::new(path), text.as_bytes())
            .unwrap();
        self.pass()
    }

    fn renew(&self, keys: &str) -> Result<(), String> {
        self.write("/tls/keys", keys)
    }

    fn pass_years(&self, years: u64) -> Result<(), String> {
        self.sim
            .clock
            .advance(Duration::from_secs(years * 366 * 24 * 3600));
        self.pass()
    }
}

#[test]
fn a_certificate_that_cannot_work_is_refused_and_a_good_one_loads() {
    let root = Ca::new("root", None);
    let intermediate = Ca::new("intermediate", Some(&root));
    for audience in [IN_CLUSTER, FOR_CLIENTS] {
        let listener = Listener::start(&root.issue(), Some(&root), audience);
        for (keys, reason) in [
            (root.issue_for(&[HOST], [2020, 2021]), "has expired"),
            (root.issue_for(&[HOST], [2027, 2030]), "is not valid yet"),
            (
                root.issue_for(&["other.example"], VALID),
                "the advertised host broker.example",
            ),
            (intermediate.issue(), "its issuer CN=intermediate"),
            (
                root.issue_with(|it| {
                    it.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
                }),
                "not for servers",
            ),
            (
                root.issue_with(|it| it.key_usages = vec![CrlSign]),
                "not for servers",
            ),
            (
                root.issue_with(|it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
                "of a CA",
            ),
            ("half a file".to_owned(), "has no certificate"),
        ] {
            let refusal = listener.renew(&keys).expect_err(reason);
            assert!(
                refusal.contains(reason) && listener.pass().is_err(),
                "{refusal}"
            );
        }
        assert_eq!(
            listener.renew(&(intermediate.issue() + &intermediate.pem)),
            Ok(())
        );
        assert_eq!(
            listener.renew(&root.issue_for(&["*.example.com"], VALID)),
            Ok(())
        );
    }
}

#[test]
fn time_ends_a_refusal() {
    let root = Ca::new("root", None);
    let listener = Listener::start(&root.issue(), Some(&root), IN_CLUSTER);
    assert!(
        listener
            .renew(&root.issue_for(&[HOST], [2027, 2029]))
            .is_err()
    );
    assert_eq!(listener.pass_years(1), Ok(()), "it has become valid");

    assert!(
        listener
            .renew(&root.issue_for(&["other.example"], [2027, 2040]))
            .is_err()
    );
    assert_eq!(
        listener.pass_years(2),
        Ok(()),
        "the working one has expired"
    );
}

#[test]
fn a_ca_that_the_truststore_lacks_renews() {
    let root = Ca::new("root", None);
    let intermediate = Ca::new("intermediate", Some(&root));
    let of_clients = Ca::new("clients", None);
    for trusted in [None, Some(&of_clients)] {
        let listener = Listener::start(&root.issue(), trusted, FOR_CLIENTS);
        assert_eq!(listener.renew(&root.issue()), Ok(()));
        assert_eq!(listener.renew(&Ca::new("another", None).issue()), Ok(()));
        assert_eq!(
            listener.renew(&(intermediate.issue() + &intermediate.pem)),
            Ok(())
        );
        assert!(
            listener.renew(&intermediate.issue()).is_err(),
            "the intermediate is left out"
        );
        assert_eq!(listener.renew(&(root.issue() + &root.pem)), Ok(()));
    }
}

#[test]
fn a_planned_change_of_the_ca_or_the_host_loads() {
    let old = Ca::new("old", None);
    let new = Ca::new("new", None);
    let listener = Listener::start(
        &old.issue_for(&[HOST, "former.example"], VALID),
        Some(&old),
        IN_CLUSTER,
    );
    assert_eq!(
        listener.renew(&old.issue_for(&[HOST, "future.example"], VALID)),
        Ok(())
    );
    assert!(
        listener.renew(&(new.issue() + &new.pem)).is_err(),
        "other nodes would refuse it"
    );
    assert_eq!(
        listener.write("/tls/trust", &(old.pem.clone() + &new.pem)),
        Ok(())
    );

    let listener = Listener::start(&old.issue(), Some(&old), FOR_CLIENTS);
    assert_eq!(listener.renew(&(new.issue() + &new.pem)), Ok(()));
}

#[test]
fn a_new_truststore_takes_effect_while_a_certificate_is_refused() {
    let root = Ca::new("root", None);
    let listener = Listener::start(&root.issue(), Some(&root), IN_CLUSTER);
    assert!(
        listener
            .renew(&root.issue_for(&[HOST], [2020, 2021]))
            .is_err()
    );
    assert!(
        listener
            .write("/tls/trust", &(Ca::new("other", None).pem + &root.pem))
            .is_err()
    );
    assert_eq!(
        listener
            .keyring
            .tls_configs
            .load()
            .material
            .trusted_certificates()
            .len(),
        2
    );
}
