//! Managing roles and rate limits.

use galoo_proto::access::{
    AccessRecord, ChangeAccessRequest, Grant, ListAccessRequest, Subject, WhoAmIRequest, WhoAmIResponse,
    change_access_request::Change,
};

use crate::{Client, Nodes, Result};

impl Client {
    /// Adds a grant to a user or an API key, and returns the subject's record. This is idempotent.
    pub async fn grant(&self, subject: Subject, grant: Grant) -> Result<AccessRecord> {
        self.change_access(subject, Change::Grant(grant)).await
    }

    /// Removes the equal grant from a user or an API key, if it has one, and returns the subject's record.
    pub async fn revoke_grant(&self, subject: Subject, grant: Grant) -> Result<AccessRecord> {
        self.change_access(subject, Change::Revoke(grant)).await
    }

    /// Sets the rate limit of a user, an API key or a game on each node. 0 removes the limit.
    pub async fn set_rate_limit(&self, subject: Subject, operations_per_second: u64) -> Result<AccessRecord> {
        self.change_access(subject, Change::OperationsPerSecond(operations_per_second)).await
    }

    async fn change_access(&self, subject: Subject, change: Change) -> Result<AccessRecord> {
        let request = ChangeAccessRequest { subject: Some(subject), change: Some(change) };
        self.at_seed(Nodes::access, &request, |mut access, request| async move { access.change_access(request).await })
            .await
    }

    /// Lists every user, then the API keys and games that have a grant or a rate limit.
    pub async fn list_access(&self) -> Result<Vec<AccessRecord>> {
        let request = ListAccessRequest {};
        let listed = self
            .at_seed(Nodes::access, &request, |mut access, request| async move { access.list_access(request).await });
        Ok(listed.await?.records)
    }

    /// Returns the identity and the grants of this client.
    pub async fn who_am_i(&self) -> Result<WhoAmIResponse> {
        let request = WhoAmIRequest {};
        self.at_seed(Nodes::access, &request, |mut access, request| async move { access.who_am_i(request).await }).await
    }
}
