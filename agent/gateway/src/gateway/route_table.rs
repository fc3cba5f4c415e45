//! Collects the routes of the API, and in tests their descriptions.

use axum::Router;

/// Some routes of the API.
#[derive(Default)]
pub(super) struct Routes {
    pub(super) router: Router,
    /// The method, the path and the description of each route.
    #[cfg(test)]
    pub(super) operations: Vec<(&'static str, &'static str, utoipa::openapi::OpenApi)>,
}

impl Routes {
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            router: self.router.merge(other.router),
            #[cfg(test)]
            operations: [self.operations, other.operations].concat(),
        }
    }
}

/// Returns the [`Routes`] of handlers that have the attribute `utoipa::path` in tests.
macro_rules! routes {
    ($($method:ident $path:literal => $handler:ident,)+) => {
        $crate::gateway::route_table::Routes {
            router: axum::Router::new()$(.route($path, axum::routing::$method($handler)))+,
            #[cfg(test)]
            operations: vec![$({
                let router = utoipa_axum::router::OpenApiRouter::<()>::new().routes(utoipa_axum::routes!($handler));
                (stringify!($method), $path, router.into_openapi())
            }),+],
        }
    };
}

pub(super) use routes;
