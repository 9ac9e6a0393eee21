//! All limits of the registry. The parsers have their own.

/// The memory of all schemas, subjects and versions. Only the leader of the registry holds them.
pub const STATE_BYTES_MAX: usize = 256 << 20;
/// A subject's name: that of a topic and of a record type fit together.
pub const SUBJECT_BYTES_MAX: usize = 512;
/// The versions of all subjects, so that their list fits into one answer.
pub const VERSIONS_MAX: usize = 100_000;
/// The schemas that one uses, directly or not.
pub const IMPORTS_MAX: usize = 500;
/// Their texts. A parser takes no more.
pub const IMPORTS_BYTES_MAX: usize = 4 << 20;
/// The versions of one subject, so that the producer of one topic cannot fill the registry.
pub const SUBJECT_VERSIONS_MAX: usize = 10_000;
/// Their schemas.
pub const SUBJECT_SCHEMAS_BYTES_MAX: usize = 32 << 20;
/// The metadata of a schema, as JSON.
pub const METADATA_BYTES_MAX: usize = 64 << 10;
/// The schemas in one answer, and those that one check compares.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The schemas in one list.
pub const PAGE_MAX: usize = 1_000;
/// The ids that a recovery of `__schemas` leaves out for each leader epoch so far, because lost records may have given them out.
pub const IDS_SKIPPED: i32 = 100_000;
/// A restore adds this many leader epochs. A higher epoch no longer counts the recoveries.
pub const RESTORED_EPOCH_MIN: i32 = 10_000;
/// A skip by the leader epoch stays below this id, which leaves half of all ids.
pub const SKIPPED_TO_MAX: i32 = 1 << 30;
/// From [`SKIPPED_TO_MAX`] on, a skip goes by the clock: one id for each second since 2026 began.
pub const SKIP_CLOCK_START_MS: i64 = 1_767_225_600_000;
/// The most seconds that count, so that a wrong clock leaves ids to assign. They last until 2057.
pub const SKIP_CLOCK_SECONDS_MAX: i32 = 1_000_000_000;
