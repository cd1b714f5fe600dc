//! The types of expressions and columns: a PostgreSQL type together with its Arrow representation.

use std::{fmt, sync::Arc};

use arrow::datatypes::{DataType, Field};
use datafusion::{
    common::{Column, DFSchemaRef, ScalarValue},
    logical_expr::{Expr, LogicalPlan, lit},
};
use galoo_pgtypes::{
    Type, Zone,
    arrow::{TEXT_KEY, UNCONSTRAINED, data_type_of, type_of, type_of_field},
};

/// The type of an expression.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SqlType {
    /// The PostgreSQL type. It is `None` for a null constant, an untyped parameter, and types such as structs.
    pub(super) sql: Option<Type>,
    pub(super) arrow: DataType,
    /// The number of fractional digits that a `numeric` displays, if that is fixed and not implied by `arrow`.
    pub(super) scale: Option<u8>,
    /// Whether the value takes its type from the context, as a string constant does.
    pub(super) is_unknown: bool,
    /// Whether clients receive this JSON as `text`, which released versions did for properties and `->`.
    pub(super) is_sent_as_text: bool,
}

impl SqlType {
    /// Returns a type in its default representation.
    pub(super) fn of(sql: Type) -> Self {
        let named = match sql {
            Type::AnyAsText => Type::Text,
            Type::AnyAsJson => Type::Json,
            other => other,
        };
        Self::new(named, data_type_of(sql))
    }

    pub(super) fn new(sql: Type, arrow: DataType) -> Self {
        Self { sql: Some(sql), arrow, scale: None, is_unknown: false, is_sent_as_text: false }
    }

    /// Returns the type that an Arrow type represents by default.
    pub(super) fn of_arrow(arrow: DataType) -> Self {
        Self { sql: type_of(&arrow), is_unknown: arrow.is_null(), arrow, scale: None, is_sent_as_text: false }
    }

    pub(super) fn of_field(field: &Field) -> Self {
        let (sql, scale) = type_of_field(field).unzip();
        let is_sent_as_text = field.metadata().contains_key(TEXT_KEY);
        Self { sql, scale: scale.flatten(), is_sent_as_text, ..Self::of_arrow(field.data_type().clone()) }
    }

    /// Returns a `numeric` that is represented as a float.
    pub(super) fn inexact(scale: Option<u8>) -> Self {
        Self { scale, ..Self::new(Type::Numeric, DataType::Float64) }
    }

    /// Returns a `numeric` that is represented as a decimal, with a fixed scale if `scale` is small enough.
    pub(super) fn decimal(scale: Option<u8>) -> Self {
        /// A larger scale would leave too few digits for a 64-bit integer.
        const FIXED_SCALE_MAX: u8 = 18;
        match scale {
            Some(scale @ ..=FIXED_SCALE_MAX) => Self::new(Type::Numeric, DataType::Decimal128(38, scale.cast_signed())),
            _ => Self::new(Type::Numeric, UNCONSTRAINED),
        }
    }

    pub(super) fn is(&self, sql: Type) -> bool {
        self.sql == Some(sql) && !self.is_unknown
    }

    /// Returns the PostgreSQL type, unless it depends on the context.
    pub(super) fn known_type(&self) -> Option<Type> {
        self.sql.filter(|_| !self.is_unknown)
    }

    pub(super) fn is_decimal(&self) -> bool {
        self.arrow.is_decimal()
    }

    /// Returns whether this has the representation of `event_time`.
    pub(super) fn is_milliseconds(&self) -> bool {
        self.arrow == super::instants::MILLISECONDS
    }

    /// Returns the zone that a `timestamptz` carries in its Arrow type, as Presto's values do. Functions and casts
    /// use it instead of the session's zone.
    pub(super) fn own_zone(&self) -> Option<Zone> {
        let DataType::Timestamp(_, Some(name)) = &self.arrow else { return None };
        match &**name {
            "+00:00" | "UTC" => None,
            offset if offset.starts_with(['+', '-']) => Zone::for_session(&format!("INTERVAL '{offset}'")).ok(),
            name => Zone::for_session(name).ok(),
        }
    }

    /// Returns the number of fractional digits of an exact number, if that is fixed.
    pub(super) fn digits(&self) -> Option<u8> {
        match &self.arrow {
            DataType::Decimal128(_, scale) => Some(u8::try_from(*scale).unwrap_or(0)),
            integer if integer.is_integer() => Some(0),
            _ => self.scale,
        }
    }

    /// Returns the type of an array of this type.
    pub(super) fn array(&self) -> Self {
        let arrow = DataType::List(Arc::new(Field::new_list_field(self.arrow.clone(), true)));
        Self { sql: self.sql.and_then(Type::array), arrow, is_unknown: false, ..*self }
    }

    /// Returns the element type of an array.
    pub(super) fn element(&self) -> Option<Self> {
        let (DataType::List(field), Some(Type::Array(sql))) = (&self.arrow, self.sql) else { return None };
        let is_unknown = field.data_type().is_null();
        Some(Self { sql: Some(*sql), arrow: field.data_type().clone(), is_unknown, ..*self })
    }

    /// Returns this type in the representation that DataFusion derived, or that representation's default type if it
    /// cannot hold this type.
    pub(super) fn represented_as(&self, arrow: &DataType) -> Self {
        if self.arrow == *arrow || self.sql.is_some() && type_of(&self.arrow) == type_of(arrow) {
            return Self { arrow: arrow.clone(), ..*self };
        }
        Self::of_arrow(arrow.clone())
    }
}

impl fmt::Display for SqlType {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.known_type(), &self.arrow) {
            (Some(sql), _) => sql.fmt(out),
            _ if self.is_unknown => out.write_str("unknown"),
            (None, DataType::Struct(_)) => out.write_str("record"),
            (None, other) => other.fmt(out),
        }
    }
}

/// An expression that DataFusion can evaluate, with its type.
#[derive(Clone, Debug)]
pub(super) struct Typed {
    pub(super) expr: Expr,
    pub(super) ty: SqlType,
    /// All digits of a decimal constant that `expr` holds as a rounded float.
    pub(super) unrounded: Option<Arc<str>>,
}

impl Typed {
    pub(super) fn new(expr: Expr, ty: SqlType) -> Self {
        Self { expr, ty, unrounded: None }
    }

    pub(super) fn boolean(expr: Expr) -> Self {
        Self::new(expr, SqlType::of(Type::Bool))
    }

    /// Returns a constant as it would be written in SQL. A string has an unknown type.
    pub(super) fn constant(value: impl Into<ScalarValue>) -> Self {
        let value = value.into();
        let ty = SqlType::of_arrow(value.data_type());
        Self::new(lit(value), SqlType { is_unknown: ty.is_unknown || ty.arrow.is_string(), ..ty })
    }

    /// Returns the text of a string constant.
    pub(super) fn as_text(&self) -> Option<&str> {
        self.expr.as_literal()?.try_as_str().flatten()
    }

    /// Returns the value of an integer constant.
    pub(super) fn as_integer(&self) -> Option<i64> {
        match self.expr.as_literal()? {
            ScalarValue::Int16(value) => value.map(i64::from),
            ScalarValue::Int32(value) => value.map(i64::from),
            ScalarValue::Int64(value) => *value,
            _ => None,
        }
    }

    /// Returns whether the value is the same for all rows.
    pub(super) fn is_constant(&self) -> bool {
        !self.expr.any_column_refs() && !self.expr.contains_outer() && !self.expr.is_volatile()
    }
}

/// The columns that an expression can refer to.
#[derive(Clone, Debug)]
pub(super) struct Scope {
    pub(super) schema: DFSchemaRef,
    /// The type of each field of `schema`.
    pub(super) types: Arc<[SqlType]>,
}

impl Scope {
    pub(super) fn empty() -> Self {
        Self { schema: Arc::new(datafusion::common::DFSchema::empty()), types: Arc::default() }
    }

    pub(super) fn find(&self, column: &Column) -> Option<&SqlType> {
        self.types.get(self.schema.maybe_index_of_column(column)?)
    }

    /// Returns a reference to each column.
    pub(super) fn columns(&self) -> Vec<Typed> {
        let columns = self.schema.columns().into_iter().zip(self.types.iter());
        columns.map(|(column, ty)| Typed::new(Expr::Column(column), ty.clone())).collect()
    }
}

/// A plan that DataFusion can execute, with the types of its columns.
#[derive(Clone, Debug)]
pub(super) struct Relation {
    pub(super) plan: LogicalPlan,
    pub(super) types: Arc<[SqlType]>,
}

impl Relation {
    /// Pairs a plan with the types of its leading columns. Any others have the types of their fields.
    pub(super) fn new(plan: LogicalPlan, types: impl IntoIterator<Item = SqlType>) -> Self {
        let mut types = types.into_iter();
        let fields = plan.schema().fields().iter();
        let types = fields.map(|field| match types.next() {
            Some(ty) => ty.represented_as(field.data_type()),
            None => SqlType::of_field(field),
        });
        Self { types: types.collect(), plan }
    }

    pub(super) fn scope(&self) -> Scope {
        Scope { schema: self.plan.schema().clone(), types: self.types.clone() }
    }
}
