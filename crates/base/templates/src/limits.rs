//! All limits of templates. Every node holds the whole catalogue in memory.

/// Applications.
pub const APPS_MAX: usize = 256;
/// Templates of one application.
pub const TEMPLATES_MAX: usize = 100;
/// Versions of one template. None is ever removed, because an inbox may show it.
pub const VERSIONS_MAX: usize = 100;
/// Versions of all templates.
pub const ALL_VERSIONS_MAX: usize = 10_000;
/// The texts of one version together.
pub const DEFINITION_BYTES_MAX: usize = 8 << 10;
/// The name of an application, a template, a field or a channel.
pub const NAME_BYTES_MAX: usize = 64;
/// A title, a label or a value of an `enum`.
pub const TITLE_CHARS_MAX: usize = 100;
/// Fields of one template.
pub const FIELDS_MAX: usize = 20;
/// The default and the largest `max_length` of a `text`.
pub const TEXT_CHARS: (u32, u32) = (200, 2_000);
/// The values of one message together, as in Web Push.
pub const VALUES_BYTES_MAX: usize = 4 << 10;
/// How often a text may name one field. It bounds the size of a notice.
pub const PLACEHOLDERS_MAX: usize = 3;
/// Channels of one message.
pub const CHANNELS_MAX: usize = 4;

/// The longest life of an end user's token.
pub const TOKEN_MS_MAX: u64 = 86_400_000;

/// The erasures that are remembered at a time. A further one ends all tokens of its application.
pub(crate) const ERASURES_MAX: usize = 100_000;
