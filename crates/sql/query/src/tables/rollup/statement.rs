//! Parses `CREATE ROLLUP`, `ALTER ROLLUP` and `DROP ROLLUP`.

use std::fmt;

use datafusion::sql::sqlparser::{
    ast::{SelectItem, SetExpr},
    keywords::Keyword,
    parser::{Parser, ParserError},
    tokenizer::Token,
};
use galoo_proto::rollup::{Erasure, Rollup};

use super::define::{DefineError, unmaintainable};
use crate::dialect::syntax::{self, spelled, text_of};

/// A statement about rollups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// `CREATE ROLLUP [IF NOT EXISTS] name AS SELECT ... [WITH (option = value, ...)]`
    Create {
        /// The rollup.
        rollup: NewRollup,
        /// Whether to succeed if the rollup already exists.
        if_not_exists: bool,
    },
    /// `ALTER ROLLUP [IF EXISTS] name ADD [COLUMN] aggregate [AS name], ADD ...`
    Alter {
        /// The rollup's name.
        name: String,
        /// The aggregates to add.
        added: Vec<SelectItem>,
        /// Whether to succeed if the rollup does not exist.
        if_exists: bool,
    },
    /// `DROP ROLLUP [IF EXISTS] name`
    Drop {
        /// The rollup's name.
        name: String,
        /// Whether to succeed if the rollup does not exist.
        if_exists: bool,
    },
}

/// A parsed rollup definition that has not been planned yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRollup {
    /// The rollup's name.
    pub name: String,
    /// The text of the SELECT.
    pub select: String,
    /// The options from the `WITH` clause.
    pub options: Options,
}

impl NewRollup {
    /// Returns the text that is stored with the rollup: the SELECT and its options.
    pub fn text(&self) -> String {
        format!("{}{}", self.select, self.options)
    }

    /// Parses the stored statement of an existing rollup.
    pub(super) fn from_stored(rollup: &Rollup) -> Result<Self, DefineError> {
        let (select, options) = definition(&mut syntax::parser(&rollup.statement)?)?;
        Ok(Self { name: rollup.name.clone(), select, options })
    }

    /// Appends columns to the select list.
    pub(super) fn with(self, added: &[SelectItem]) -> Result<Self, DefineError> {
        let mut query = syntax::parser(&self.select)?.parse_query()?;
        let SetExpr::Select(select) = query.body.as_mut() else {
            return Err(unmaintainable("it must be a single SELECT"));
        };
        select.projection.extend_from_slice(added);
        Ok(Self { select: text_of(&*query), ..self })
    }
}

/// The options in a rollup's `WITH` clause.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The bucket widths, as in `tiers = '1 minute, 1 hour, 1 day'`. The first must be the SELECT's width.
    pub tiers: Option<Vec<String>>,
    /// The maximum number of groups per bucket, as in `max_groups = 1000`. The rest go to the overflow group.
    pub max_groups: Option<u64>,
    /// The retention period of each tier, as in `retention = '7 days, 90 days, none'`. `none` means forever.
    pub retention: Option<Vec<String>>,
    /// How an erased player's contribution is treated, as in `erasure = 'subtract'`.
    pub erasure: Option<Erasure>,
}

/// Formats the options as a `WITH` clause with a leading space, or as nothing if none is set.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = |name: &str, texts: &Vec<String>| format!("{name} = '{}'", texts.join(", "));
        let options = [
            self.tiers.as_ref().map(|widths| texts("tiers", widths)),
            self.max_groups.map(|groups| format!("max_groups = {groups}")),
            self.retention.as_ref().map(|spans| texts("retention", spans)),
            self.erasure.map(|erasure| format!("erasure = '{}'", erasure.as_str_name().to_lowercase())),
        ];
        let given: Vec<_> = options.into_iter().flatten().collect();
        if given.is_empty() { Ok(()) } else { write!(f, " WITH ({})", given.join(", ")) }
    }
}

impl Options {
    fn parse(parser: &mut Parser<'_>) -> Result<Self, DefineError> {
        let mut options = Self::default();
        syntax::options(parser, |name, parser| {
            match name {
                "tiers" => options.tiers = Some(texts(parser)?),
                "retention" => options.retention = Some(texts(parser)?),
                "erasure" => {
                    let written = parser.parse_literal_string()?;
                    let policy = Erasure::from_str_name(&written.to_uppercase()).ok_or_else(|| {
                        ParserError::ParserError(format!(
                            "invalid erasure {written:?}: use keep, subtract or recompute"
                        ))
                    })?;
                    options.erasure = Some(policy);
                }
                "max_groups" => options.max_groups = Some(parser.parse_literal_uint()?),
                other => {
                    let valid_options = "valid options are tiers, max_groups, retention and erasure";
                    return Err(
                        ParserError::ParserError(format!("unrecognized option {other:?}: {valid_options}")).into()
                    );
                }
            }
            Ok(())
        })?;
        Ok(options)
    }
}

/// Parses a SELECT and its `WITH` clause.
fn definition(parser: &mut Parser<'_>) -> Result<(String, Options), DefineError> {
    let query = parser.parse_query()?;
    crate::limits::check_syntax(&query)?;
    Ok((text_of(&*query), Options::parse(parser)?))
}

/// Parses the `ADD` clauses of an `ALTER ROLLUP`.
fn added(parser: &mut Parser<'_>) -> Result<Vec<SelectItem>, DefineError> {
    let mut added = Vec::new();
    loop {
        parser.expect_keyword(Keyword::ADD)?;
        let _column = parser.parse_keyword(Keyword::COLUMN);
        added.push(parser.parse_select_item()?);
        if !parser.consume_token(&Token::Comma) {
            crate::limits::check_syntax(&added)?;
            return Ok(added);
        }
    }
}

fn texts(parser: &mut Parser<'_>) -> Result<Vec<String>, ParserError> {
    Ok(parser.parse_literal_string()?.split(',').map(|text| text.trim().to_owned()).collect())
}

impl Statement {
    /// Parses a statement. Returns `None` if it is about another kind of object.
    #[cfg(test)]
    pub(crate) fn parse(sql: &str) -> Result<Option<Self>, DefineError> {
        Ok(if let Some(crate::Ddl::Rollup(statement)) = crate::Ddl::parse(sql)? { Some(statement) } else { None })
    }

    /// Reads a statement that begins with a verb and `ROLLUP`.
    pub(crate) fn read(parser: &mut Parser<'_>) -> Result<Self, DefineError> {
        let verb = parser.expect_one_of_keywords(&[Keyword::CREATE, Keyword::ALTER, Keyword::DROP])?;
        parser.expect_keyword_is(Keyword::ROLLUP)?;
        let wanted: &[Keyword] = match verb {
            Keyword::CREATE => &[Keyword::IF, Keyword::NOT, Keyword::EXISTS],
            _ => &[Keyword::IF, Keyword::EXISTS],
        };
        let lenient = parser.parse_keywords(wanted);
        let name = spelled(&parser.parse_identifier()?);
        let statement = match verb {
            Keyword::CREATE => {
                // IF NOT EXISTS may come before the name, as in PostgreSQL, or after it.
                let if_not_exists = lenient || parser.parse_keywords(wanted);
                parser.expect_keyword(Keyword::AS)?;
                let (select, options) = definition(parser)?;
                Self::Create { rollup: NewRollup { name, select, options }, if_not_exists }
            }
            Keyword::ALTER => Self::Alter { name, added: added(parser)?, if_exists: lenient },
            _ => Self::Drop { name, if_exists: lenient },
        };
        Ok(statement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_classified_and_parsed() {
        let parse = |sql: &str| Statement::parse(sql).expect("parses");
        let create = |name: &str, if_not_exists| Statement::Create {
            rollup: NewRollup { name: name.into(), select: "SELECT 1".into(), options: Options::default() },
            if_not_exists,
        };
        assert_eq!(parse("create rollup Hours as select 1;"), Some(create("hours", false)));
        assert_eq!(parse("CREATE ROLLUP IF NOT EXISTS \"x\" AS SELECT 1"), Some(create("x", true)));
        assert_eq!(parse("CREATE ROLLUP x IF NOT EXISTS AS SELECT 1"), Some(create("x", true)));
        assert_eq!(parse("drop rollup if exists x"), Some(Statement::Drop { name: "x".into(), if_exists: true }));
        let Some(Statement::Alter { name, added, if_exists }) =
            parse("alter rollup if exists X add column sum(price) as revenue, add max(price);")
        else {
            panic!("no ALTER")
        };
        let added: Vec<_> = added.iter().map(ToString::to_string).collect();
        assert_eq!((name.as_str(), if_exists), ("x", true));
        assert_eq!(added, ["sum(price) AS revenue", "max(price)"]);
        assert_eq!(parse("ALTER TABLE x ADD a int"), None);
        assert_eq!(parse("CREATE TABLE rollup (a int)"), None);
        assert_eq!(parse("DROP TABLE x"), None);
        let with = "CREATE ROLLUP x AS SELECT 1 GROUP BY 1 WITH (TIERS = '1 minute, 1 hour', max_groups=5)";
        let Some(Statement::Create { rollup: NewRollup { select, options, .. }, .. }) = parse(with) else {
            panic!("no CREATE")
        };
        assert_eq!(select, "SELECT 1 GROUP BY 1");
        let tiers = Some(vec!["1 minute".to_owned(), "1 hour".to_owned()]);
        assert_eq!(options, Options { tiers, max_groups: Some(5), ..Options::default() });
        let with = "retention = '7 days, none', erasure = 'subtract'";
        let sql = format!("CREATE ROLLUP x AS SELECT 1 GROUP BY 1 WITH ({with})");
        let Some(Statement::Create { rollup: NewRollup { options, .. }, .. }) = parse(&sql) else {
            panic!("no CREATE")
        };
        assert_eq!((options.to_string(), options.erasure), (format!(" WITH ({with})"), Some(Erasure::Subtract)));
        assert_eq!(Options::default().to_string(), "");
        for rest in [
            "WITH (x = 1)",
            "WITH (erasure = 'never')",
            "WITH (retention = 5)",
            "WITH (max_groups = 1, max_groups = 1)",
            "WITH ()",
            "WITH (tiers = 5)",
            "WITH (tiers = ''",
        ] {
            let sql = format!("CREATE ROLLUP x AS SELECT 1 GROUP BY 1 {rest}");
            assert!(matches!(Statement::parse(&sql), Err(DefineError::Syntax(_))), "{rest}");
        }
        for sql in [
            "ALTER ROLLUP x",
            "ALTER ROLLUP x ADD sum(a), max(a)",
            "ALTER ROLLUP x DROP a",
            "CREATE ROLLUP x SELECT 1",
            "DROP ROLLUP",
            "CREATE ROLLUP x AS SELECT 1 2 3",
            "DROP ROLLUP x y",
        ] {
            assert!(matches!(Statement::parse(sql), Err(DefineError::Syntax(_))), "{sql}");
        }
    }
}
