//! The SQLSTATE codes that Galoo reports.
//!
//! Each constant has the condition name from the appendix "PostgreSQL Error Codes" of PostgreSQL's manual, in upper
//! case. Tests compare errors with literal codes, so they also check these values.

// Class 01: warning.

/// A notice that does not fail the statement.
pub const WARNING: &str = "01000";

// Class 08: connection exception.

/// A connection failed.
pub const CONNECTION_FAILURE: &str = "08006";
/// A message violates the wire protocol.
pub const PROTOCOL_VIOLATION: &str = "08P01";

// Class 0A: feature not supported.

/// The statement uses a feature that is not supported.
pub const FEATURE_NOT_SUPPORTED: &str = "0A000";

// Class 21: cardinality violation.

/// A query or statement yields or affects more rows than its context allows.
pub const CARDINALITY_VIOLATION: &str = "21000";

// Class 22: data exception.

/// A value is invalid, and no more specific code applies.
pub const DATA_EXCEPTION: &str = "22000";
/// A string is too long for its type.
pub const STRING_DATA_RIGHT_TRUNCATION: &str = "22001";
/// A number does not fit its type.
pub const NUMERIC_VALUE_OUT_OF_RANGE: &str = "22003";
/// An argument or element must not be null.
pub const NULL_VALUE_NOT_ALLOWED: &str = "22004";
/// Text is not a valid date, time or interval.
pub const INVALID_DATETIME_FORMAT: &str = "22007";
/// A date, a time or one of its fields is out of range.
pub const DATETIME_FIELD_OVERFLOW: &str = "22008";
/// A UTC offset is out of range.
pub const INVALID_TIME_ZONE_DISPLACEMENT_VALUE: &str = "22009";
/// A pattern misuses its escape character.
pub const INVALID_USE_OF_ESCAPE_CHARACTER: &str = "2200C";
/// The bounds of a substring are invalid.
pub const SUBSTRING_ERROR: &str = "22011";
/// A divisor is zero.
pub const DIVISION_BY_ZERO: &str = "22012";
/// A field of an interval is out of range.
pub const INTERVAL_FIELD_OVERFLOW: &str = "22015";
/// A regular expression is invalid.
pub const INVALID_REGULAR_EXPRESSION: &str = "2201B";
/// The argument of a logarithm is zero or negative.
pub const INVALID_ARGUMENT_FOR_LOGARITHM: &str = "2201E";
/// A power or root has no real result.
pub const INVALID_ARGUMENT_FOR_POWER_FUNCTION: &str = "2201F";
/// The bounds or the bucket count of `width_bucket` are invalid.
pub const INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION: &str = "2201G";
/// `LIMIT` is negative.
pub const INVALID_ROW_COUNT_IN_LIMIT_CLAUSE: &str = "2201W";
/// `OFFSET` is negative.
pub const INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE: &str = "2201X";
/// Bytes are not valid text in the encoding.
pub const CHARACTER_NOT_IN_REPERTOIRE: &str = "22021";
/// An argument, option or setting has an invalid value.
pub const INVALID_PARAMETER_VALUE: &str = "22023";
/// An escape sequence or escape character is invalid.
pub const INVALID_ESCAPE_SEQUENCE: &str = "22025";
/// An array has the wrong dimensions, or a subscript is out of range.
pub const ARRAY_SUBSCRIPT_ERROR: &str = "2202E";
/// Text is not a valid value of its type.
pub const INVALID_TEXT_REPRESENTATION: &str = "22P02";
/// Bytes are not a valid binary value of their type.
pub const INVALID_BINARY_REPRESENTATION: &str = "22P03";
/// The data of a `COPY` is malformed.
pub const BAD_COPY_FILE_FORMAT: &str = "22P04";
/// A character cannot be represented as text.
pub const UNTRANSLATABLE_CHARACTER: &str = "22P05";

// Class 23: integrity constraint violation.

/// A required column is null.
pub const NOT_NULL_VIOLATION: &str = "23502";
/// A key already exists.
pub const UNIQUE_VIOLATION: &str = "23505";

// Class 25: invalid transaction state.

/// The statement is not allowed inside a transaction block.
pub const ACTIVE_SQL_TRANSACTION: &str = "25001";
/// A write was attempted where only reads are allowed.
pub const READ_ONLY_SQL_TRANSACTION: &str = "25006";
/// The statement needs a transaction block.
pub const NO_ACTIVE_SQL_TRANSACTION: &str = "25P01";
/// The transaction has failed, so statements are rejected until it ends.
pub const IN_FAILED_SQL_TRANSACTION: &str = "25P02";
/// The session was idle inside a transaction for too long.
pub const IDLE_IN_TRANSACTION_SESSION_TIMEOUT: &str = "25P03";

// Class 26: invalid SQL statement name.

/// The prepared statement does not exist.
pub const INVALID_SQL_STATEMENT_NAME: &str = "26000";

// Class 28: invalid authorization specification.

/// The client may not log in this way.
pub const INVALID_AUTHORIZATION_SPECIFICATION: &str = "28000";
/// The password is wrong.
pub const INVALID_PASSWORD: &str = "28P01";

// Class 2B: dependent privilege descriptors still exist.

/// Other objects depend on the object.
pub const DEPENDENT_OBJECTS_STILL_EXIST: &str = "2BP01";

// Class 34: invalid cursor name.

/// The cursor or portal does not exist.
pub const INVALID_CURSOR_NAME: &str = "34000";

// Class 3B: savepoint exception.

/// The savepoint does not exist.
pub const INVALID_SAVEPOINT_SPECIFICATION: &str = "3B001";

// Class 3D: invalid catalog name.

/// The database, which is a game, does not exist.
pub const INVALID_CATALOG_NAME: &str = "3D000";

// Class 3F: invalid schema name.

/// The schema does not exist.
pub const INVALID_SCHEMA_NAME: &str = "3F000";

// Class 40: transaction rollback.

/// The transaction conflicted with another and can be retried.
pub const SERIALIZATION_FAILURE: &str = "40001";
/// The statement may or may not have taken effect.
pub const STATEMENT_COMPLETION_UNKNOWN: &str = "40003";

// Class 42: syntax error or access rule violation.

/// The statement is invalid, and no more specific code applies.
pub const SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION: &str = "42000";
/// The user lacks a permission.
pub const INSUFFICIENT_PRIVILEGE: &str = "42501";
/// The statement has a syntax error.
pub const SYNTAX_ERROR: &str = "42601";
/// A name is invalid.
pub const INVALID_NAME: &str = "42602";
/// A column name occurs twice.
pub const DUPLICATE_COLUMN: &str = "42701";
/// A column reference matches several columns.
pub const AMBIGUOUS_COLUMN: &str = "42702";
/// The column does not exist.
pub const UNDEFINED_COLUMN: &str = "42703";
/// A type, setting or other named object does not exist.
pub const UNDEFINED_OBJECT: &str = "42704";
/// An object with this name already exists.
pub const DUPLICATE_OBJECT: &str = "42710";
/// A job has the name of its dry run, or the reverse.
pub const INVALID_OBJECT_DEFINITION: &str = "42P17";
/// A table alias or `WITH` query name occurs twice.
pub const DUPLICATE_ALIAS: &str = "42712";
/// An aggregate or an ungrouped column is used where it is not allowed.
pub const GROUPING_ERROR: &str = "42803";
/// An expression has the wrong type.
pub const DATATYPE_MISMATCH: &str = "42804";
/// The object is of the wrong kind for the operation.
pub const WRONG_OBJECT_TYPE: &str = "42809";
/// No cast exists between the two types.
pub const CANNOT_COERCE: &str = "42846";
/// No function or operator matches the name and argument types.
pub const UNDEFINED_FUNCTION: &str = "42883";
/// A generated column cannot be written.
pub const GENERATED_ALWAYS: &str = "428C9";
/// The table does not exist.
pub const UNDEFINED_TABLE: &str = "42P01";
/// The parameter does not exist.
pub const UNDEFINED_PARAMETER: &str = "42P02";
/// A cursor or portal with this name already exists.
pub const DUPLICATE_CURSOR: &str = "42P03";
/// A prepared statement with this name already exists.
pub const DUPLICATE_PREPARED_STATEMENT: &str = "42P05";
/// A schema with this name already exists.
pub const DUPLICATE_SCHEMA: &str = "42P06";
/// A table with this name already exists.
pub const DUPLICATE_TABLE: &str = "42P07";
/// A column reference or ordinal is invalid in its clause.
pub const INVALID_COLUMN_REFERENCE: &str = "42P10";
/// A table definition is invalid.
pub const INVALID_TABLE_DEFINITION: &str = "42P16";
/// A window definition or a window function call is invalid.
pub const WINDOWING_ERROR: &str = "42P20";

// Class 53: insufficient resources.

/// The disk is full.
pub const DISK_FULL: &str = "53100";
/// The statement needs more memory than it may use.
pub const OUT_OF_MEMORY: &str = "53200";
/// The connection limit is reached.
pub const TOO_MANY_CONNECTIONS: &str = "53300";
/// A configured limit is reached.
pub const CONFIGURATION_LIMIT_EXCEEDED: &str = "53400";

// Class 54: program limit exceeded.

/// A value or statement exceeds a fixed limit.
pub const PROGRAM_LIMIT_EXCEEDED: &str = "54000";
/// The statement is too large or too deeply nested.
pub const STATEMENT_TOO_COMPLEX: &str = "54001";
/// A table or result has too many columns.
pub const TOO_MANY_COLUMNS: &str = "54011";

// Class 55: object not in prerequisite state.

/// The object is not in a state that allows the operation.
pub const OBJECT_NOT_IN_PREREQUISITE_STATE: &str = "55000";
/// The setting cannot be changed.
pub const CANT_CHANGE_RUNTIME_PARAM: &str = "55P02";

// Class 57: operator intervention.

/// The statement was cancelled or timed out.
pub const QUERY_CANCELED: &str = "57014";
/// The server is closing the connection, for example to shut down.
pub const ADMIN_SHUTDOWN: &str = "57P01";
/// The server cannot serve the request now.
pub const CANNOT_CONNECT_NOW: &str = "57P03";
/// The session was idle for too long.
pub const IDLE_SESSION_TIMEOUT: &str = "57P05";

// Class 58: system error (errors external to postgreSQL itself).

/// An I/O operation failed.
pub const IO_ERROR: &str = "58030";

// Class 72: snapshot failure.

/// The requested point in time is no longer retained.
pub const SNAPSHOT_TOO_OLD: &str = "72000";

// Class XX: internal error.

/// An unexpected error occurred.
pub const INTERNAL_ERROR: &str = "XX000";
/// Stored data is corrupt.
pub const DATA_CORRUPTED: &str = "XX001";
