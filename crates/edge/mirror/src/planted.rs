//! Switches a guard off, so that `compat/tools/mirror` can prove that its check fails without it.
//! Only a build with the feature `planted` can.

/// Whether `MIRROR_FAULT` names this guard.
pub(crate) fn is_disabled_for_test(guard: &str) -> bool {
    cfg!(feature = "planted") && std::env::var("MIRROR_FAULT").is_ok_and(|value| value == guard)
}
