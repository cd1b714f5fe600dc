//! Function signatures, and the arguments of one call.

use bigdecimal::BigDecimal;

use crate::{Error, Interval, Result, Type, Value, Zone, sqlstate};

/// Computes a function's result for one row.
pub type Kernel = for<'a> fn(&Call<'a>) -> Result<Value<'a>>;

/// One overload of a function or operator. Its result depends only on its arguments and the session's time zone.
#[derive(Clone, Copy, Debug)]
pub struct Function {
    /// The SQL name, or the symbol of an operator.
    pub name: &'static str,
    /// The parameter types.
    pub parameters: &'static [Type],
    /// The result type. A set-returning function returns its rows as an array.
    pub returns: Type,
    /// Whether the last parameter stands for any number of arguments, including none.
    pub is_variadic: bool,
    /// Whether the kernel is called if an argument is null. Otherwise the result is null.
    pub accepts_nulls: bool,
    /// The implementation.
    pub kernel: Kernel,
}

impl Function {
    /// Describes a function with fixed parameters that returns null if an argument is null.
    pub const fn new(name: &'static str, parameters: &'static [Type], returns: Type, kernel: Kernel) -> Self {
        Self { name, parameters, returns, is_variadic: false, accepts_nulls: false, kernel }
    }

    /// Returns the parameter type of each of `count` arguments, or `None` if the function does not take that many.
    pub fn parameters_for(&self, count: usize) -> Option<Vec<Type>> {
        let declared = self.parameters.len();
        let fits = if self.is_variadic { count + 1 >= declared } else { count == declared };
        fits.then(|| (0..count).map(|index| self.parameters[index.min(declared - 1)]).collect())
    }

    /// Makes the last parameter variadic.
    #[must_use]
    pub const fn variadic(self) -> Self {
        Self { is_variadic: true, ..self }
    }

    /// Makes the kernel receive null arguments.
    #[must_use]
    pub const fn accepting_nulls(self) -> Self {
        Self { accepts_nulls: true, ..self }
    }
}

/// The arguments of one call, which have the function's parameter types.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The arguments.
    pub args: &'a [Value<'a>],
    /// The session's time zone.
    pub zone: &'a Zone,
}

macro_rules! accessors {
    ($($name:ident: $variant:ident($value:ident) => $result:expr, $type:ty;)*) => {
        $(#[doc = concat!("Returns argument `index`, which must be a [`Value::", stringify!($variant), "`].")]
        pub fn $name(&self, index: usize) -> Result<$type> {
            match self.args.get(index) {
                Some(Value::$variant($value)) => Ok($result),
                _ => Err(Error::new(
                    sqlstate::DATATYPE_MISMATCH,
                    format!("argument {} has the wrong type or is null", index + 1),
                )),
            }
        })*
    };
}

impl<'a> Call<'a> {
    accessors! {
        bool: Bool(value) => *value, bool;
        int: Int(value) => *value, i64;
        numeric: Numeric(value) => value, &'a BigDecimal;
        float: Float(value) => *value, f64;
        text: Text(value) => value, &'a str;
        bytes: Bytes(value) => value, &'a [u8];
        date: Date(value) => *value, i32;
        time: Time(value) => *value, i64;
        timestamp: Timestamp(value) => *value, i64;
        interval: Interval(value) => *value, Interval;
        array: Array(value) => value, &'a [Value<'a>];
    }

    /// Returns whether argument `index` is null or absent.
    pub fn is_null(&self, index: usize) -> bool {
        matches!(self.args.get(index), None | Some(Value::Null))
    }
}
