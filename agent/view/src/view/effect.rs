//! What records do to a view's database. Each database's module turns that into statements.

use super::database::Scope;
use super::mapping::Rules;
use super::report::Warnings;
use std::sync::Arc;

/// What records do to the database. `A` is the type of the user's function.
#[derive(Clone)]
pub(super) enum Effect<A> {
    DefaultTable { has_shard: bool },
    Mapping { schema: String, rules: Arc<Rules>, warnings: Warnings },
    Handler { schema: String, apply: A, has_stream: bool },
}

impl<A> Effect<A> {
    pub(super) fn names_stream(&self, stream: &str) -> bool {
        matches!(self, Self::Mapping { rules, .. } if rules.names_stream(stream))
    }

    /// Adapts the effect to what the view reads.
    pub(super) fn restrict_to(&mut self, scope: Scope<'_>) {
        match (scope, self) {
            (Scope::Topic, Self::DefaultTable { has_shard }) => *has_shard = true,
            (Scope::Stream(stream), Self::Mapping { rules, warnings, .. }) => {
                Arc::make_mut(rules).restrict_to(stream, warnings);
            }
            (Scope::Stream(_), Self::Handler { has_stream, .. }) => *has_stream = true,
            _ => {}
        }
    }
}
