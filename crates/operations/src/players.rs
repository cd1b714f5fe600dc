//! Support and repair: a player's history, cells, erasure, aliases, scores and tokens, and the undoing of an import.
//!
//! An erasure does not reach the audit log, so no entry has a player's id, a value, or a name that may be an id.

use galoo_node::access::{Action, AuditEntry};
use galoo_proto::{
    access::{
        IssuePlayerTokenRequest, IssuePlayerTokenResponse, RevokePlayerTokensRequest, RevokePlayerTokensResponse,
    },
    admin::*,
};

use crate::Rule;

fn writing(game: &str) -> Rule {
    Rule::on_game(game, Action::Write)
}

operations! { |r, call|
    player_history(PlayerHistoryRequest) -> PlayerHistoryResponse, Rule::on_game(&r.game, Action::Read) => {
        call.service.player_history(call.context, r).await?
    }

    rollback_player(RollbackPlayerRequest) -> RollbackPlayerResponse,
    writing(&r.game).audited_if(!r.dry_run, AuditEntry::player(&r.player_id)) => {
        call.service.rollback_player(call.context, r).await?
    }

    edit_cell(EditCellRequest) -> EditCellResponse, writing(&r.game).audited(edit_detail(r)) => {
        call.service.edit_cell(r, &call.client.principal.to_string()).await?
    }

    forget_player(ForgetPlayerRequest) -> ForgetPlayerResponse,
    writing(&r.game).audited(AuditEntry::player(&r.player_id)) => {
        call.service.forget_player(call.context, r).await?
    }

    list_erasures(ListErasuresRequest) -> ListErasuresResponse, Rule::on_game(&r.game, Action::Read) => {
        call.node()?.maintenance().list_erasures(r).await?
    }

    remove_alias(RemoveAliasRequest) -> RemoveAliasResponse,
    Rule::on_game(&r.game, Action::Repair).audited(AuditEntry::player(&r.alias)) => {
        call.node()?.writes().remove_alias(&r.game, &r.alias).await?
    }

    remove_leaderboard_entries(RemoveLeaderboardEntriesRequest) -> RemoveLeaderboardEntriesResponse,
    writing(&r.game).audited(removal_detail(r)) => {
        RemoveLeaderboardEntriesResponse { removed: call.node()?.writes().remove_leaderboard_entries(r).await? }
    }

    undo_import(UndoImportRequest) -> UndoImportResponse,
    Rule::on_game(&r.game, Action::Repair)
        .audited_if(!r.dry_run, r.producer_ids.first().map_or("", String::as_str)) => {
        call.node()?.writes().undo_import(r).await?
    }

    // The node audits a sample of these calls, because there is one for each login.
    issue_player_token(IssuePlayerTokenRequest) -> IssuePlayerTokenResponse, writing(&r.game) => {
        call.node()?.access().issue_player_token(&call.client, r).await?
    }

    revoke_player_tokens(RevokePlayerTokensRequest) -> RevokePlayerTokensResponse,
    writing(&r.game).audited(if r.all { "all".to_owned() } else { AuditEntry::player(&r.player_id) }) => {
        call.catalog()?.revoke_player_tokens(r).await?;
        RevokePlayerTokensResponse {}
    }
}

fn removal_detail(request: &RemoveLeaderboardEntriesRequest) -> String {
    let periods = match request.at_ms {
        _ if request.all_periods => "all periods".to_owned(),
        Some(at_ms) => format!("the period at {at_ms}"),
        None => "the current period".to_owned(),
    };
    let partitions = if request.partition.is_some() { ", one partition" } else { "" };
    format!("{}: {}, {periods}{partitions}", request.leaderboard, AuditEntry::player(&request.player_id))
}

fn edit_detail(request: &EditCellRequest) -> String {
    let reason = without_word(&request.reason, &request.player_id);
    format!("{}, family {}: {reason}", AuditEntry::player(&request.player_id), request.family)
}

/// Replaces `word` with an ellipsis wherever it is not part of a longer word.
fn without_word(text: &str, word: &str) -> String {
    if word.is_empty() {
        return text.to_owned();
    }
    let mut shown = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(word) {
        let end = start + word.len();
        if !text[..start].ends_with(char::is_alphanumeric) && !text[end..].starts_with(char::is_alphanumeric) {
            shown.push_str(&text[copied..start]);
            shown.push('…');
            copied = end;
        }
    }
    shown.push_str(&text[copied..]);
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_does_not_name_the_player() {
        assert_eq!(without_word("ann cannot log in (ann)", "ann"), "… cannot log in (…)");
        assert_eq!(without_word("ticket 123", "1"), "ticket 123");
        assert_eq!(without_word("ticket 123", ""), "ticket 123");
    }
}
