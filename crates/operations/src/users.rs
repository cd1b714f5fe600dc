//! Users, API keys and grants.

use galoo_auth::{Verifier, check_user_name};
use galoo_proto::{
    access::{
        AccessRecord, ChangeAccessRequest, ListAccessRequest, ListAccessResponse, WhoAmIRequest, WhoAmIResponse,
        change_access_request::Change,
    },
    admin::*,
};
use tonic::Status;

use crate::Rule;

operations! { |r, call|
    who_am_i(WhoAmIRequest) -> WhoAmIResponse, Rule::default() => {
        call.catalog()?.refresh_meta().await?;
        let principal = &call.client.principal;
        WhoAmIResponse { principal: principal.to_string(), grants: call.node()?.access().grants_of(principal) }
    }

    list_users(ListUsersRequest) -> ListUsersResponse, Rule::operator("") => {
        ListUsersResponse { names: call.catalog()?.users().await? }
    }

    set_user(SetUserRequest) -> SetUserResponse,
    Rule::operator("").audited(format!("user {}{}", r.name, if r.is_operator { " as operator" } else { "" })) => {
        check_user_name(&r.name).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let verifier: Verifier =
            r.verifier.parse().map_err(|error| Status::invalid_argument(format!("invalid verifier: {error}")))?;
        call.catalog()?.set_user(&r.name, &verifier, None, r.is_operator).await?;
        SetUserResponse {}
    }

    drop_user(DropUserRequest) -> DropUserResponse, Rule::operator("").audited(format!("user {}", r.name)) => {
        call.catalog()?.drop_user(&r.name).await?;
        DropUserResponse {}
    }

    list_api_keys(ListApiKeysRequest) -> ListApiKeysResponse, Rule::operator(&r.game) => {
        ListApiKeysResponse { keys: call.catalog()?.api_keys(&r.game).await? }
    }

    create_api_key(CreateApiKeyRequest) -> CreateApiKeyResponse,
    Rule::operator(&r.game).audited(format!("{} {}", r.scope().as_str_name(), r.name)) => {
        call.catalog()?.create_api_key(r).await?
    }

    enable_api_key(EnableApiKeyRequest) -> EnableApiKeyResponse,
    Rule::operator(&r.game).audited(format!("key {}: enabled {}", key_id(&r.id), r.enabled)) => {
        call.catalog()?.enable_api_key(&r.game, &r.id, r.enabled).await?;
        EnableApiKeyResponse {}
    }

    revoke_api_key(RevokeApiKeyRequest) -> RevokeApiKeyResponse,
    Rule::operator(&r.game).audited(format!("key {}", key_id(&r.id))) => {
        call.catalog()?.revoke_api_key(&r.game, &r.id).await?;
        RevokeApiKeyResponse {}
    }

    list_access(ListAccessRequest) -> ListAccessResponse, Rule::operator("") => {
        ListAccessResponse { records: call.node()?.access().list_access().await? }
    }

    change_access(ChangeAccessRequest) -> AccessRecord, Rule::operator("").audited(access_change(r)) => {
        call.node()?.access().change_access(r).await?
    }
}

fn access_change(request: &ChangeAccessRequest) -> String {
    let mut subject = request.subject.clone().unwrap_or_default();
    subject.name = key_id(&subject.name).to_owned();
    match &request.change {
        Some(Change::Grant(grant) | Change::Revoke(grant)) if grant.check().is_err() => subject.to_string(),
        Some(Change::Grant(grant)) => format!("{subject}: grant {grant}"),
        Some(Change::Revoke(grant)) => format!("{subject}: revoke {grant}"),
        Some(Change::OperationsPerSecond(limit)) => format!("{subject}: limit {limit}"),
        None => subject.to_string(),
    }
}

/// Hides a key's secret that was passed instead of its id.
fn key_id(id: &str) -> &str {
    if id.starts_with("gk_") { "gk_…" } else { id }
}
