//! The messages of SCRAM, which a broker reads before any login. No input proves a password that it
//! does not know.
#![no_main]

use access::scram::ScramClientFirst;
use access::{Credential, ScramHash, Secret};

fn check(data: &[u8]) {
    let Some((first, last)) = std::str::from_utf8(data)
        .ok()
        .and_then(|it| it.split_once('\n'))
    else {
        return;
    };
    let Some(hello) = ScramClientFirst::parse(first) else {
        return;
    };
    assert_eq!(hello.message(), first);
    let credential = Credential::new(ScramHash::Sha256, &Secret::new("unknown"), b"salt", 4096);
    assert_eq!(
        hello.verify(ScramHash::Sha256, &credential, "own", last),
        None
    );
}

fn seeds() -> Vec<Vec<u8>> {
    let last = format!("c=biws,r=abcown,p={}=", "A".repeat(43));
    ["n,,n=app,r=abc", "y,a=a=2Cb,n=a=2Cb,r=abc,tokenauth=true"]
        .map(|first| format!("{first}\n{last}").into_bytes())
        .into()
}

walser_fuzz::target!(check, seeds);
