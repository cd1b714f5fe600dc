//! Parses `GRANT` and `REVOKE`.
//!
//! ```text
//! GRANT  role [ON GAME name | ON TOPICS 'pattern' | ON DESTINATION 'prefix'] TO   [USER] name | KEY 'id'
//! REVOKE role [ON GAME name | ON TOPICS 'pattern' | ON DESTINATION 'prefix'] FROM [USER] name | KEY 'id'
//! ```
//! No error quotes the grantee, which may be the secret of a key that was passed by mistake.

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_auth::check_user_name;
use galoo_pgtypes::sqlstate;
use galoo_proto::access::{Grant, Role, Subject, grant::Target, subject::Kind};

use super::{Tokens, UserChange, syntax_error};
use crate::SqlError;

/// The number of hexadecimal digits in the id of an API key.
const KEY_ID_DIGITS: usize = 16;

const ROLES: [Role; 8] = [
    Role::Ingest,
    Role::Backend,
    Role::Analyst,
    Role::Viewer,
    Role::Repair,
    Role::Export,
    Role::Monitor,
    Role::Operator,
];

/// Parses a statement that begins with `GRANT` or `REVOKE`.
pub(super) fn parse(words: &Tokens<'_>) -> Result<UserChange, SqlError> {
    let is_grant = words.is(0, "grant");
    let (verb, preposition) = if is_grant { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
    let name = |at: usize| match words.items.get(at)? {
        Token::SingleQuotedString(text) => Some(text.clone()),
        _ => words.identifier_at(at),
    };
    let role =
        ROLES.into_iter().find(|role| words.identifier_at(1).as_deref() == Some(role.name())).ok_or_else(|| {
            SqlError::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("{verb} of privileges or of this role is not supported by galoo"),
            )
            .with_hint("the roles are ingest, backend, analyst, viewer, repair, export, monitor and operator")
        })?;
    let invalid = || {
        let target = "[ON GAME name | ON TOPICS 'pattern' | ON DESTINATION 'prefix']";
        syntax_error(&format!("expected {verb} role {target} {preposition} user or KEY 'id'"))
    };
    let target = match (words.is(2, "on"), words.at(3).as_str(), name(4)) {
        (false, ..) => None,
        (_, "game", Some(game)) => Some(Target::Game(game)),
        (_, "topics" | "topic", Some(pattern)) => Some(Target::Topics(pattern)),
        (_, "destination", Some(prefix)) => Some(Target::Destination(prefix)),
        _ => return Err(invalid()),
    };
    let at = if target.is_some() { 5 } else { 2 };
    let last = words.items.len() - 1;
    let grantee = name(last).filter(|_| words.at(at).eq_ignore_ascii_case(preposition)).ok_or_else(invalid)?;
    let subject = match (last.saturating_sub(at), words.at(at + 1).as_str()) {
        (1, _) | (2, "user") if check_user_name(&grantee).is_ok() => Subject::new(Kind::User, &grantee),
        (2, "key") if grantee.len() == KEY_ID_DIGITS && grantee.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Subject::new(Kind::Key, &grantee)
        }
        (2, "key") => return Err(syntax_error("expected the id of an API key, which has 16 hexadecimal digits")),
        _ => return Err(invalid()),
    };
    let grant = Grant { role: role.into(), target };
    grant.check().map_err(|error| SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, error.to_string()))?;
    Ok(if is_grant { UserChange::Grant(subject, grant) } else { UserChange::Revoke(subject, grant) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::Source;

    #[test]
    fn every_form_is_parsed_or_rejected() {
        for (sql, expected) in [
            ("GRANT Analyst ON GAME Rpg TO Ann", Ok("GRANT analyst on game rpg TO user ann")),
            ("revoke ingest on topics 'p*' from user \"A\"", Ok("REVOKE ingest on topics p* FROM user A")),
            ("GRANT export ON DESTINATION 'a/b' TO key", Ok("GRANT export to a/b TO user key")),
            ("GRANT operator TO KEY '0123456789abcdef'", Ok("GRANT operator TO key 0123456789abcdef")),
            ("GRANT SELECT ON events TO ann", Err("0A000")),
            ("GRANT", Err("0A000")),
            ("GRANT operator", Err("42601")),
            ("GRANT operator TO", Err("42601")),
            ("GRANT operator FROM ann", Err("42601")),
            ("GRANT operator TO ann, bob", Err("42601")),
            ("GRANT operator TO KEY 'gk_0'", Err("42601")),
            ("GRANT analyst TO ann", Err("22023")),
            ("GRANT operator ON GAME rpg TO ann", Err("22023")),
        ] {
            let parsed = parse(&Source::new(sql).unwrap().tokens());
            assert_eq!(
                parsed.map(|change| change.to_string()).map_err(|error| error.code),
                expected.map(str::to_owned)
            );
        }
    }
}
