//! Postgres functions that DataFusion lacks and that tools use in catalog queries.
//!
//! Most return a constant: every object is visible and readable. They accept any arguments, so
//! that every overload works.

pub(crate) mod to_char;

use std::{
    hash::{Hash, Hasher},
    sync::{Arc, Mutex, PoisonError},
};

use datafusion::{
    arrow::{
        array::{Array, AsArray, BooleanArray, StringArray},
        datatypes::{DataType, Int64Type},
    },
    common::ScalarValue,
    error::{DataFusionError, Result},
    logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility},
    prelude::SessionContext,
};
use datafusion_pg_catalog::pg_catalog as pg;

use self::to_char::ToChar;
use crate::{
    SqlError,
    access::{Access, DENIED},
    activity::Activity,
    catalog::{OWNER, PUBLIC},
    session::{Identity, Scope, Settings, VERSION_TEXT},
};

/// Functions that always return true.
const TRUE: &[&str] = &[
    "has_any_column_privilege",
    "has_column_privilege",
    "has_database_privilege",
    "has_function_privilege",
    "has_language_privilege",
    "has_schema_privilege",
    "has_sequence_privilege",
    "has_table_privilege",
    "has_tablespace_privilege",
    "has_type_privilege",
    "pg_collation_is_visible",
    "pg_conversion_is_visible",
    "pg_function_is_visible",
    "pg_has_role",
    "pg_opclass_is_visible",
    "pg_operator_is_visible",
    "pg_opfamily_is_visible",
    "pg_statistics_obj_is_visible",
    "pg_ts_config_is_visible",
    "pg_ts_dict_is_visible",
    "pg_ts_parser_is_visible",
    "pg_ts_template_is_visible",
    "pg_type_is_visible",
];

/// Functions that always return false.
const FALSE: &[&str] = &[
    "pg_advisory_unlock",
    "pg_is_in_recovery",
    "pg_is_other_temp_schema",
    "pg_relation_is_publishable",
    "row_security_active",
];

/// Functions that always return null text, because the catalog lacks these comments, definitions and addresses.
const NULL_TEXT: &[&str] = &[
    "inet_client_addr",
    "inet_server_addr",
    "pg_advisory_unlock_all",
    "pg_get_function_arguments",
    "pg_get_function_identity_arguments",
    "pg_get_function_result",
    "pg_get_function_sqlbody",
    "pg_get_functiondef",
    "pg_get_partition_constraintdef",
    "pg_get_ruledef",
    "pg_get_serial_sequence",
    "pg_get_statisticsobjdef",
    "pg_get_triggerdef",
    "pg_relation_filepath",
    "pg_tablespace_location",
    "shobj_description",
];

/// Functions that always return 0.
const ZERO: &[&str] = &[
    "pg_database_size",
    "pg_indexes_size",
    "pg_my_temp_schema",
    "pg_relation_size",
    "pg_stat_get_numscans",
    "pg_table_size",
    "pg_tablespace_size",
    "pg_total_relation_size",
];

/// Registers the functions in a context. `schemas` are those of `search_path` that exist. Takes tens of microseconds.
pub(crate) fn register(
    context: &SessionContext,
    identity: &Identity,
    settings: &Arc<Mutex<Settings>>,
    activity: &Arc<Activity>,
    schemas: &[String],
) {
    for function in [
        pg::create_current_schemas_udf(),
        pg::create_pg_get_partkeydef_udf(),
        pg::create_pg_get_statisticsobjdef_columns_udf(),
        pg::create_pg_encoding_to_char_udf(),
        pg::create_pg_get_partition_ancestors_udf(),
        pg::quote_ident_udf::create_quote_ident_udf(),
        pg::quote_ident_udf::create_parse_ident_udf(),
        pg::array_bounds_udf::create_array_upper_udf(),
        pg::array_bounds_udf::create_array_lower_udf(),
    ] {
        context.register_udf(function);
    }
    let text = |text: &str| ScalarValue::Utf8(Some(text.to_owned()));
    let mut constants = vec![
        ("version", text(VERSION_TEXT)),
        ("current_database", text(&identity.database)),
        ("current_schema", ScalarValue::Utf8(schemas.first().cloned())),
        ("session_user", text(&identity.user)),
        ("current_user", text(&identity.user)),
        ("current_role", text(&identity.user)),
        ("user", text(&identity.user)),
        ("pg_get_userbyid", text(OWNER)),
        ("pg_backend_pid", ScalarValue::Int32(Some(identity.pid))),
        ("pg_char_to_encoding", ScalarValue::Int32(Some(6))),
        ("inet_server_port", ScalarValue::Int32(None)),
        ("txid_current", ScalarValue::Int64(Some(1))),
        ("getdatabaseencoding", text("UTF8")),
    ];
    if schemas != [PUBLIC] {
        let names: Vec<ScalarValue> = schemas.iter().map(|schema| text(schema)).collect();
        constants.push(("current_schemas", ScalarValue::List(ScalarValue::new_list_nullable(&names, &DataType::Utf8))));
    }
    constants.extend(TRUE.iter().map(|name| (*name, ScalarValue::Boolean(Some(true)))));
    constants.extend(FALSE.iter().map(|name| (*name, ScalarValue::Boolean(Some(false)))));
    constants.extend(NULL_TEXT.iter().map(|name| (*name, ScalarValue::Utf8(None))));
    constants.extend(ZERO.iter().map(|name| (*name, ScalarValue::Int64(Some(0)))));
    for (name, value) in constants {
        context.register_udf(ScalarUDF::new_from_impl(ConstantFunction { name, value, signature: any() }));
    }
    context.register_udf(ScalarUDF::new_from_impl(ToChar::new()));
    let inner = datafusion::functions_nested::string::array_to_string_udf();
    context.register_udf(ScalarUDF::new_from_impl(ArrayToString { inner, signature: any() }));
    let signature = Signature::exact(vec![DataType::Int64], Volatility::Volatile);
    context.register_udf(ScalarUDF::new_from_impl(Cancel {
        activity: activity.clone(),
        access: identity.access.clone(),
        signature,
    }));
    for name in ["current_setting", "set_config"] {
        context.register_udf(ScalarUDF::new_from_impl(Setting { name, settings: settings.clone(), signature: any() }));
    }
}

fn any() -> Signature {
    Signature::one_of(vec![TypeSignature::Nullary, TypeSignature::VariadicAny], Volatility::Stable)
}

/// A function that ignores its arguments and returns a constant.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ConstantFunction {
    name: &'static str,
    value: ScalarValue,
    signature: Signature,
}

impl ScalarUDFImpl for ConstantFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.value.data_type())
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Ok(ColumnarValue::Scalar(self.value.clone()))
    }
}

/// An `array_to_string` that returns a text argument unchanged, because the catalog's privilege and option lists are
/// null text values.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ArrayToString {
    inner: Arc<ScalarUDF>,
    signature: Signature,
}

impl ScalarUDFImpl for ArrayToString {
    fn name(&self) -> &str {
        "array_to_string"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.first() {
            Some(text) if text.data_type() == DataType::Utf8 => Ok(text.clone()),
            _ => self.inner.invoke_with_args(args)?.cast_to(&DataType::Utf8, None),
        }
    }
}

/// Implements `pg_cancel_backend(pid)`.
#[derive(Debug)]
struct Cancel {
    activity: Arc<Activity>,
    access: Access,
    signature: Signature,
}

impl Cancel {
    /// Cancels the statement of a connection, and returns whether it exists.
    fn stop(&self, pid: i32) -> Result<bool> {
        let Some(owner) = self.activity.principal_of(pid) else { return Ok(false) };
        let is_own = owner == self.access.principal().to_string();
        if !is_own && !self.access.permits_and_audits(&galoo_operations::statements::cancellation(pid, &owner)) {
            let message = "permission denied: cancelling the query of another user needs the operator role";
            return Err(DataFusionError::External(Box::new(SqlError::new(DENIED, message))));
        }
        Ok(self.activity.stop(pid, None))
    }
}

impl PartialEq for Cancel {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.activity, &other.activity)
    }
}

impl Eq for Cancel {}

impl Hash for Cancel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl ScalarUDFImpl for Cancel {
    fn name(&self) -> &str {
        "pg_cancel_backend"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let pids = args
            .args
            .first()
            .ok_or_else(|| DataFusionError::Plan("function pg_cancel_backend expects a process id".to_owned()))?;
        let pids = pids.to_array(args.number_rows)?;
        let stopped = pids.as_primitive::<Int64Type>().iter();
        let stopped =
            stopped.map(|pid| pid.map(|pid| i32::try_from(pid).map_or(Ok(false), |pid| self.stop(pid))).transpose());
        Ok(ColumnarValue::Array(Arc::new(stopped.collect::<Result<BooleanArray>>()?)))
    }
}

/// Implements `current_setting(name [, missing_ok])` and `set_config(name, value, is_local)`.
#[derive(Debug)]
struct Setting {
    name: &'static str,
    settings: Arc<Mutex<Settings>>,
    signature: Signature,
}

impl PartialEq for Setting {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name && Arc::ptr_eq(&self.settings, &other.settings)
    }
}

impl Eq for Setting {}

impl Hash for Setting {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl Setting {
    fn evaluate(&self, name: &str, value: Option<&str>, flag: Option<bool>) -> Result<Option<String>> {
        let mut settings = self.settings.lock().unwrap_or_else(PoisonError::into_inner);
        let error = |error: SqlError| DataFusionError::External(Box::new(error));
        if self.name == "set_config" {
            let scope = if flag == Some(true) { Scope::Local } else { Scope::Session };
            match value {
                Some(value) => settings.set(scope, name, value).map_err(error)?,
                None if settings.get(name).is_none() => settings.set(scope, name, "").map_err(error)?,
                None => settings.reset(scope, name).map_err(error)?,
            }
            return Ok(settings.get(name));
        }
        match settings.show(name) {
            Ok(value) => Ok(Some(value)),
            Err(_) if flag == Some(true) => Ok(None),
            Err(missing) => Err(error(missing)),
        }
    }
}

impl ScalarUDFImpl for Setting {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let text = |index: usize| {
            arrays.get(index).map(|array| datafusion::arrow::compute::cast(array, &DataType::Utf8)).transpose()
        };
        let names = text(0)?.ok_or_else(|| DataFusionError::Plan(format!("function {} expects a name", self.name)))?;
        let is_set = self.name == "set_config";
        let values = if is_set { text(1)? } else { None };
        let flags = arrays.get(if is_set { 2 } else { 1 }).and_then(|array| array.as_boolean_opt());
        let results = names
            .as_string::<i32>()
            .iter()
            .enumerate()
            .map(|(row, name)| {
                let Some(name) = name else { return Ok(None) };
                let value =
                    values.as_ref().map(|values| values.as_string::<i32>()).filter(|values| values.is_valid(row));
                let flag = flags.filter(|flags| flags.is_valid(row)).map(|flags| flags.value(row));
                self.evaluate(name, value.map(|values| values.value(row)), flag)
            })
            .collect::<Result<StringArray>>()?;
        if args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_))) {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&results, 0)?));
        }
        Ok(ColumnarValue::Array(Arc::new(results)))
    }
}
