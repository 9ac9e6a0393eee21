//! The signatures that the attribute writes.

use super::*;

fn check(argument: &str, signature: &str, expected: &str) {
    let function = format!("{signature} {{}}").parse().unwrap();
    let text = match expand(argument.parse().unwrap(), function) {
        Ok(tokens) => tokens.to_string(),
        Err(error) => error.to_string(),
    };

    let mut text = text.replace(' ', "");
    for noise in [
        "::std::pin::",
        "::std::future::",
        "::std::marker::",
        "{Box::pin(asyncmove{})}",
    ] {
        text = text.replace(noise, "");
    }
    assert_eq!(text, expected.replace(' ', ""));
}

#[test]
fn arguments_share_one_lifetime_without_a_where_clause() {
    check(
        "",
        "async fn f(&self, a: Option<&str>, b: View<'_>) -> Permit<'_>",
        "fn f<'future>(&'future self, a: Option<&'future str>, b: View<'future>) \
         -> Pin<Box<dyn Future<Output = Permit<'future>> + Send + 'future>>",
    );
}

#[test]
fn a_lifetime_behind_a_reference_stays_elided() {
    check(
        "?Send",
        "async fn f<'a>(a: &mut Round<'_>, b: &'static str)",
        "fn f<'a>(a: &'a mut Round<'_>, b: &'static str) -> Pin<Box<dyn Future<Output = ()> + 'a>>",
    );
}

#[test]
fn a_wrong_use_is_named() {
    check("", "fn f()", "`boxed` needs an `async fn`");
    check(
        "Sync",
        "async fn f()",
        "`boxed` takes no argument but `?Send`",
    );
}
