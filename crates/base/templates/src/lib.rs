//! The templates of notices: typed fields with WeChat's limits, their versions, and the catalogue
//! of all applications.
//!
//! Nothing here does I/O. The metadata holds the [`TemplateCatalog`], so every node can check and
//! show a message.

mod catalog;
mod definition;
mod field;
pub mod limits;
#[cfg(test)]
mod tests;
mod times;

pub use catalog::{App, CatalogChange, CatalogRequest, Secret, Template, TemplateCatalog, UserTag};
pub use definition::{ConsentKind, Definition, FieldError, FilledField, Rendering};
pub use field::{FieldType, TemplateField, check_line, check_name};
