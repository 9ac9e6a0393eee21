//! The example of RFC 7677, and everything that RFC 5802 tells a peer to reject.

use super::*;

const HASH: ScramHash = ScramHash::Sha256;
const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const OWN_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

fn example() -> (ScramClientFirst, Credential) {
    let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    (
        ScramClientFirst::parse(&format!("n,,n=user,r={NONCE}")).unwrap(),
        Credential::from_password(HASH, b"pencil", &salt),
    )
}

#[test]
fn both_sides_repeat_the_example() {
    let (hello, credential) = example();
    let proof = ScramClientFirst::new("user", false, NONCE)
        .client_final(
            HASH,
            b"pencil",
            &hello.server_first_message(&credential, OWN_NONCE),
        )
        .unwrap();
    assert!(
        proof
            .message
            .ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    );
    let farewell = hello
        .verify(HASH, &credential, OWN_NONCE, &proof.message)
        .unwrap();
    assert_eq!(farewell, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    assert!(proof.expected_server_final.matches(farewell.as_bytes()));
    assert_eq!(
        hello.verify(HASH, &credential, "another", &proof.message),
        None,
        "a replay"
    );
    assert!(
        credential.verify_password(HASH, b"pencil")
            && !credential.verify_password(HASH, b"pencil ")
    );
}

#[test]
fn malformed_first_messages_are_rejected() {
    for message in [
        "",
        "x,,n=u,r=a",
        "p=tls-unique,,n=u,r=a",
        "n,,m=x,n=u,r=a",
        "n,,n=u=41,r=a",
        "n,,n=,r=a",
        "n,,n=u",
        "n,,n=u,r=",
        "n,,r=a,n=u",
        "n,a=admin,n=u,r=a",
        "n,,n=u\0,r=a",
    ] {
        assert!(ScramClientFirst::parse(message).is_none(), "{message:?}");
    }
    let name = "a=2C,é";
    assert_eq!(
        ScramClientFirst::parse(&ScramClientFirst::new(name, false, "a").message())
            .unwrap()
            .user,
        name
    );
}

#[test]
fn a_correct_proof_does_not_excuse_another_nonce_or_header() {
    let (hello, credential) = example();
    let is_accepted = |signed: String, password: &[u8], extra: &[u8]| {
        let exchange = format!(
            "{},{},{signed}",
            hello.client_first_bare,
            hello.server_first_message(&credential, OWN_NONCE)
        );
        let key = HASH.sign(
            &HASH.salted_password(password, &credential.salt, 4096),
            CLIENT_KEY,
        );
        let proof = xor(
            key.expose(),
            HASH.sign(&credential.stored_key, exchange.as_bytes())
                .expose(),
        )
        .unwrap();
        let answer = format!("{signed},p={}", STANDARD.encode([&proof, extra].concat()));
        hello
            .verify(HASH, &credential, OWN_NONCE, &answer)
            .is_some()
    };

    let right = format!("c=biws,r={NONCE}{OWN_NONCE}");
    assert!(is_accepted(right.clone(), b"pencil", b""));
    assert!(is_accepted(
        format!("c=biws,r={NONCE}{NONCE}{OWN_NONCE}"),
        b"pencil",
        b""
    ));
    assert!(!is_accepted(right.clone(), b"pen", b""));
    assert!(!is_accepted(right, b"pencil", b"x"));
    assert!(!is_accepted(format!("c=biws,r={NONCE}"), b"pencil", b""));
    assert!(!is_accepted(
        format!("c=biws,r=x{OWN_NONCE}"),
        b"pencil",
        b""
    ));
    assert!(!is_accepted(
        format!("c=eSws,r={NONCE}{OWN_NONCE}"),
        b"pencil",
        b""
    ));
}

#[test]
fn a_client_rejects_a_foreign_or_weak_challenge() {
    for challenge in [
        "r=xb,s=c2FsdA==,i=4096",
        "r=ab,s=c2FsdA==,i=1",
        "m=x,r=ab,s=c2FsdA==,i=4096",
    ] {
        assert!(
            ScramClientFirst::new("u", false, "a")
                .client_final(HASH, b"p", challenge)
                .is_none(),
            "{challenge}"
        );
    }
}
