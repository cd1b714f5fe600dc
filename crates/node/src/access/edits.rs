//! The audit entry of an edit of a cell.

use galoo_proto::admin::EditCellRequest;

use super::audit::AuditEntry;

impl AuditEntry {
    /// Returns the `detail` of an edit. An erasure does not reach the audit log, so the detail omits the values, the
    /// qualifier, which may be a player id, and the player's id in the reason.
    pub fn cell_edit(request: &EditCellRequest) -> String {
        let reason = without_word(&request.reason, &request.player_id);
        format!("{}, family {}: {reason}", Self::player(&request.player_id), request.family)
    }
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
