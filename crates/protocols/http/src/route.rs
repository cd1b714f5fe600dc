//! The `Galoo-Route` header, with which an SDK learns to send a player's requests to the leader of the shard.

use axum::{
    http::{HeaderName, HeaderValue},
    response::{IntoResponseParts, ResponseParts},
};
use galoo_node::service::Route;

use crate::Context;

/// The route of a request's first player, if there is one to report.
pub(crate) struct RouteHeader(Option<Route>);

impl RouteHeader {
    pub(crate) fn of(context: &Context, game: &str, player: Option<&str>) -> Self {
        // The ingest listener may face the internet, where the cluster's layout is of no use.
        Self(player.filter(|_| !context.key_required).and_then(|player| context.service.route_of(game, player)))
    }
}

fn text(Route { node, leader, tokens }: Route) -> String {
    format!("node={}; leader={}; tokens={:016x}-{:016x}", node.0, leader.0, tokens.start, tokens.end.wrapping_sub(1))
}

impl IntoResponseParts for RouteHeader {
    type Error = std::convert::Infallible;

    fn into_response_parts(self, mut parts: ResponseParts) -> Result<ResponseParts, Self::Error> {
        if let Some(value) = self.0.and_then(|route| HeaderValue::try_from(text(route)).ok()) {
            parts.headers_mut().insert(HeaderName::from_static("galoo-route"), value);
        }
        Ok(parts)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{NodeId, TokenRange};

    use super::*;

    #[test]
    fn the_last_token_is_inclusive() {
        let route = Route { node: NodeId(2), leader: NodeId(3), tokens: TokenRange::FULL };
        assert_eq!(text(route), "node=2; leader=3; tokens=0000000000000000-ffffffffffffffff");
    }
}
