//! The subjects that a reader wants.

/// Selects the subjects that match any of its filters, or all if it has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters(Vec<String>);

impl Filters {
    /// Collects filters. An empty text is no filter.
    pub fn new<'a>(filters: impl IntoIterator<Item = &'a str>) -> Filters {
        let filters = filters.into_iter().filter(|filter| !filter.is_empty());
        let filters = Vec::from_iter(filters.map(str::to_owned));
        if filters.iter().any(|filter| filter == ">") {
            return Filters::default();
        }
        Filters(filters)
    }

    pub fn selects_all(&self) -> bool {
        self.0.is_empty()
    }

    /// The filters, or `>` if there are none.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        let all = self.selects_all().then_some(">");
        self.0.iter().map(String::as_str).chain(all)
    }

    pub fn matches(&self, subject: &str) -> bool {
        self.selects_all() || self.iter().any(|filter| subjects::covers(filter, subject))
    }

    pub fn has_wildcard(&self) -> bool {
        !self.iter().all(subjects::is_valid_subject)
    }

    /// Whether both select a common subject.
    pub fn overlaps(&self, other: &Filters) -> bool {
        self.iter()
            .any(|filter| other.iter().any(|other| subjects::overlap(filter, other)))
    }
}
