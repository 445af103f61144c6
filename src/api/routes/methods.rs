//! Adds the handler of a route to a router.

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::handler::Handler;
use axum::routing;

use crate::api::route::Route;

/// Replaces `Router::route`, and takes the method and the path from the table.
pub(crate) trait Serve<S> {
    fn serve<T: 'static>(self, route: Route, handler: impl Handler<T, S>) -> Self;

    /// Like `serve`, with the route's own limit for the size of a request's body.
    fn serve_limited<T: 'static>(self, route: Route, max_bytes: usize, handler: impl Handler<T, S>) -> Self;
}

impl<S: Clone + Send + Sync + 'static> Serve<S> for Router<S> {
    fn serve<T: 'static>(self, route: Route, handler: impl Handler<T, S>) -> Self {
        self.route(route.pattern(), routing::on(route.method_filter(), handler))
    }

    fn serve_limited<T: 'static>(self, route: Route, max_bytes: usize, handler: impl Handler<T, S>) -> Self {
        self.route(route.pattern(), routing::on(route.method_filter(), handler).layer(DefaultBodyLimit::max(max_bytes)))
    }
}
