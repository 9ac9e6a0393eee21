//! The filters of RocketMQ, the selectors of JMS, and the filters of MQTT. Each is tried on the
//! second line of the input.
#![no_main]

// The parser alone, because its crate would bring the whole broker into the build.
#[path = "../../crates/edge/gateway/src/filter"]
#[allow(dead_code, reason = "the target uses a part of the crate")]
mod filter {
    mod condition;
    mod like;
    mod parse;
    mod tokens;

    use tokens::Dialect;

    struct Message<'a>(&'a str);

    impl condition::Source for Message<'_> {
        fn value(&self, name: &str) -> Option<condition::Value<'_>> {
            use condition::Value::{Float, Integer, Text};
            match name {
                "n" => self.0.parse::<i64>().ok().map(|it| Integer(it.into())),
                "f" => self.0.parse().ok().map(Float),
                _ => Some(Text(self.0.into())),
            }
        }
    }

    pub fn check(text: &str, value: &str) {
        for dialect in [Dialect::Sql92, Dialect::Jms] {
            let _ = parse::sql(text, dialect).map(|it| it.matches(&Message(value)));
        }
    }
}

mod limits {
    pub const FILTER_DEPTH_MAX: usize = 100;
}

mod error {
    use std::fmt::Display;

    pub type Error = String;
    pub type Result<T> = std::result::Result<T, Error>;

    pub enum Kind {
        BadFilter,
    }

    impl Kind {
        pub fn error(self, why: impl Display) -> Error {
            why.to_string()
        }

        pub fn ensure(self, holds: bool, why: impl Display) -> Result<()> {
            if holds { Ok(()) } else { Err(self.error(why)) }
        }
    }
}

fn check(data: &[u8]) {
    let Some((text, value)) = str::from_utf8(data).ok().and_then(|it| it.split_once('\n')) else {
        return;
    };
    filter::check(text, value);
    if names::is_valid_filter(text) && names::is_valid_topic(value) {
        let mut trie = names::FilterTrie::<()>::default();
        let mut is_selected = false;
        trie.update(text, |it| *it = Some(()));
        trie.for_each_match(value, &mut |()| is_selected = true);
        assert_eq!(is_selected, names::matches(text, value));
    }
}

fn seeds() -> Vec<Vec<u8>> {
    [
        "a IS NOT NULL AND (n BETWEEN -1 AND 0x10 OR f >= 1.5e3) AND NOT a IN ('x', 'it''s')\n7",
        "a LIKE '_b!%%' ESCAPE '!' OR n * n / 2 - 9223372036854775807 <> +3 OR TRUE\nab%c",
        "a STARTSWITH 'x' AND a NOT CONTAINS 'y' AND a ENDSWITH 'z'\nxz",
        "plant/+/temp/#\nplant/7/temp",
    ]
    .map(|it| it.as_bytes().to_vec())
    .into()
}

walser_fuzz::target!(check, seeds);
