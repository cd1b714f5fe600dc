//! Parses `CREATE USER`, `ALTER USER` and `DROP USER`. `ROLE` is a synonym for `USER`.
//!
//! A user has only a name and a password. [`super::grants`] parses the statements about its roles.

use std::fmt;

use datafusion::sql::sqlparser::tokenizer::Token;
use galoo_auth::{Verifier, check_user_name};
use galoo_pgtypes::sqlstate;
use galoo_proto::access::{Grant, Subject};

use super::{Tokens, syntax_error, text_of};
use crate::SqlError;

/// A password from a statement: either plain text or a verifier that the client computed.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Password").finish_non_exhaustive()
    }
}

impl Password {
    /// Returns the verifier to store. Hashing a plain-text password takes 1 to 2 ms.
    pub fn verifier(&self) -> Verifier {
        self.0.parse().unwrap_or_else(|_| Verifier::of(&self.0))
    }
}

/// A parsed user management statement. Its `Display` output omits the password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserChange {
    /// Creates a user, who must not exist yet.
    Create(String, Password),
    /// Like [`Self::Create`], with the operator role.
    CreateOperator(String, Password),
    /// Changes the password of an existing user.
    Alter(String, Password),
    /// Drops a user.
    Drop {
        /// The user's name.
        name: String,
        /// Whether to succeed if the user does not exist.
        if_exists: bool,
    },
    /// Gives a role to a user or an API key.
    Grant(Subject, Grant),
    /// Removes a grant.
    Revoke(Subject, Grant),
}

impl fmt::Display for UserChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, name) = match self {
            Self::Create(name, _) => ("CREATE", name),
            Self::CreateOperator(name, _) => return write!(f, "CREATE USER {name:?} SUPERUSER"),
            Self::Alter(name, _) => ("ALTER", name),
            Self::Drop { name, .. } => ("DROP", name),
            Self::Grant(subject, grant) => return write!(f, "GRANT {grant} TO {subject}"),
            Self::Revoke(subject, grant) => return write!(f, "REVOKE {grant} FROM {subject}"),
        };
        write!(f, "{verb} USER {name:?}")
    }
}

impl UserChange {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Self::Create(..) | Self::CreateOperator(..) => "CREATE ROLE",
            Self::Alter(..) => "ALTER ROLE",
            Self::Drop { .. } => "DROP ROLE",
            Self::Grant(..) => "GRANT",
            Self::Revoke(..) => "REVOKE",
        }
    }

    /// Returns the statement with a password that the session may log in with replaced by its verifier.
    pub(crate) fn hashed(&self) -> Self {
        let hashed = |password: &Password| Password(password.verifier().to_string());
        match self {
            Self::CreateOperator(name, password) => Self::CreateOperator(name.clone(), hashed(password)),
            Self::Alter(name, password) => Self::Alter(name.clone(), hashed(password)),
            other => other.clone(),
        }
    }

    /// Parses a user management statement. Returns `None` for any other statement.
    pub(super) fn parse(words: &Tokens<'_>) -> Option<Result<Self, SqlError>> {
        let verb = words.at(0);
        // `CREATE USER MAPPING FOR` is about foreign servers.
        let is_mapping = words.is(2, "mapping") && ["for", "if"].contains(&words.at(3).as_str());
        let is_about_users = ["user", "role"].contains(&words.at(1).as_str()) && !is_mapping;
        (is_about_users && ["create", "alter", "drop"].contains(&verb.as_str())).then(|| Self::read(&verb, words))
    }

    fn read(verb: &str, words: &Tokens<'_>) -> Result<Self, SqlError> {
        let if_exists = verb == "drop" && words.is(2, "if") && words.is(3, "exists");
        let at = if if_exists { 4 } else { 2 };
        let name = match words.items.get(at) {
            // An empty name fails the check of names, which states the rules.
            Some(Token::Word(_)) => words.identifier_at(at).unwrap_or_default(),
            _ => return Err(syntax_error("expected a user name")),
        };
        check_user_name(&name)?;
        let options = words.items.get(at + 1..).unwrap_or_default();
        if verb == "drop" {
            return match options {
                [] => Ok(Self::Drop { name, if_exists }),
                _ => Err(syntax_error("DROP USER takes one name")),
            };
        }
        // Ignore options without effect: every user may log in, and passwords are always hashed.
        let is_idle = |token: &&Token| ["with", "login", "encrypted"].iter().any(|word| is_word(token, word));
        let mut options: Vec<_> = options.iter().filter(|token| !is_idle(token)).collect();
        let is_operator = verb == "create" && options.extract_if(.., |token| is_word(token, "superuser")).count() > 0;
        let password = match options.as_slice() {
            [word, text @ (Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_))]
                if is_word(word, "password") && !text_of(text).is_empty() =>
            {
                Password(text_of(text))
            }
            [] => return Err(syntax_error("a user needs a password: PASSWORD 'text'")),
            _ => {
                let message =
                    "the only supported user options are PASSWORD with a non-empty string, and SUPERUSER in CREATE";
                return Err(SqlError::new(sqlstate::FEATURE_NOT_SUPPORTED, message));
            }
        };
        Ok(match verb {
            "create" if is_operator => Self::CreateOperator(name, password),
            "create" => Self::Create(name, password),
            _ => Self::Alter(name, password),
        })
    }
}

fn is_word(token: &Token, text: &str) -> bool {
    matches!(token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{Kind, statement};

    fn change(sql: &str) -> Result<UserChange, SqlError> {
        match statement(sql).unwrap().kind {
            Kind::User(change) => change,
            other => panic!("{sql}: {other:?}"),
        }
    }

    #[test]
    fn user_statements_of_postgres_clients_are_parsed() {
        let secret = || Password("secret".to_owned());
        let created = change("CREATE USER Ann PASSWORD 'secret'");
        assert_eq!(created, Ok(UserChange::Create("ann".to_owned(), secret())));
        let operator = change("CREATE USER ann WITH SUPERUSER PASSWORD 'secret'");
        assert_eq!(operator, Ok(UserChange::CreateOperator("ann".to_owned(), secret())));
        let altered = change("alter role \"Ann B\" with login encrypted password 'secret'");
        assert_eq!(altered, Ok(UserChange::Alter("Ann B".to_owned(), secret())));
        let dropped = |if_exists| Ok(UserChange::Drop { name: "ann".to_owned(), if_exists });
        assert_eq!((change("drop user ann"), change("DROP ROLE IF EXISTS ann")), (dropped(false), dropped(true)));
        assert!(matches!(statement("create user mapping for ann server s").unwrap().kind, Kind::Refused(_)));
    }

    #[test]
    fn a_password_is_hashed_unless_it_is_a_verifier() {
        let stored = Verifier::of("secret");
        assert_eq!(Password(stored.to_string()).verifier(), stored);
        assert_ne!(Password("secret".to_owned()).verifier(), stored, "a new hash uses a different salt");
    }

    #[test]
    fn other_statements_are_refused_without_their_password() {
        for (sql, code) in [
            ("create user", "42601"),
            ("create user ann", "42601"),
            ("create user ann password secret", "0A000"),
            ("create user ann password ''", "0A000"),
            ("create user ann password 'secret' as of '-1 hour'", "42601"),
            ("alter user ann superuser password 'secret'", "0A000"),
            ("alter user ann password null", "0A000"),
            ("drop user ann, bob", "42601"),
            ("create user \"\" password 'secret'", "42602"),
        ] {
            let error = change(sql).unwrap_err();
            assert_eq!(error.code, code, "{sql}: {error}");
            assert!(!error.message.contains("secret"), "{error}");
        }
    }
}
