//! The `galoo.access.v1.Access` service: grants and rate limits.

use galoo_node::service::Service;
use galoo_proto::access::{
    AccessRecord, ChangeAccessRequest, ListAccessRequest, ListAccessResponse, WhoAmIRequest, WhoAmIResponse,
    access_server::Access,
};
use tonic::{Request, Response, Status};

use crate::gate;

pub(super) struct AccessService(pub(super) Service);

#[tonic::async_trait]
impl Access for AccessService {
    async fn change_access(&self, request: Request<ChangeAccessRequest>) -> Result<Response<AccessRecord>, Status> {
        Ok(Response::new(self.0.node()?.access().change_access(request.into_inner()).await?))
    }

    async fn list_access(&self, _: Request<ListAccessRequest>) -> Result<Response<ListAccessResponse>, Status> {
        Ok(Response::new(ListAccessResponse { records: self.0.node()?.access().list_access().await? }))
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Result<Response<WhoAmIResponse>, Status> {
        let (node, principal) = (self.0.node()?, gate::client(&request)?.principal);
        node.catalog().refresh_meta().await?;
        Ok(Response::new(WhoAmIResponse {
            principal: principal.to_string(),
            grants: node.access().grants_of(&principal),
        }))
    }
}
