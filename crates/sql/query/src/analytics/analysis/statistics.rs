//! The distribution functions of `analyze_experiment`.
//!
//! The square of a standard normal variable is chi-square with one degree of freedom, so that one distribution gives
//! the p-values, the confidence intervals and the check of the sample ratio.

use std::{f64::consts::PI, sync::Arc};

use arrow::{
    array::{AsArray, Float64Array},
    datatypes::{DataType, Float64Type},
};
use datafusion::{
    error::Result,
    logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf},
};

use super::MARKS_MAX;

/// The number of terms of a series or a continued fraction. Both reach full precision with fewer than half of them.
const TERMS: u32 = 200;

/// Creates the scalar functions.
pub(super) fn functions() -> [ScalarUDF; 2] {
    [
        of_floats("analysis.chi_square_tail", 2, |arguments| chi_square_tail(arguments[0], arguments[1] as u32)),
        of_floats("analysis.critical_value", 1, |arguments| critical_value(arguments[0])),
    ]
}

/// Creates a function of `count` floats, which returns null if one of them is null.
fn of_floats(name: &str, count: usize, compute: fn(&[f64]) -> f64) -> ScalarUDF {
    let invoke = move |arguments: &[ColumnarValue]| -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let mut columns: Vec<_> = arrays.iter().map(|array| array.as_primitive::<Float64Type>().iter()).collect();
        let results = (0..arrays.first().map_or(0, |array| array.len())).map(|_| {
            let row: Vec<f64> = columns.iter_mut().filter_map(|column| column.next().flatten()).collect();
            (row.len() == count).then(|| compute(&row))
        });
        Ok(ColumnarValue::Array(Arc::new(results.collect::<Float64Array>())))
    };
    create_udf(name, vec![DataType::Float64; count], DataType::Float64, Volatility::Immutable, Arc::new(invoke))
}

/// Returns the probability that a chi-square variable exceeds `statistic`, or NaN for unsupported `degrees` of freedom.
///
/// That is the regularized upper incomplete gamma function of half the degrees and half the statistic.
fn chi_square_tail(statistic: f64, degrees: u32) -> f64 {
    if degrees == 0 || degrees as usize > MARKS_MAX {
        return f64::NAN;
    }
    if statistic <= 0.0 {
        return 1.0;
    }
    if statistic.is_infinite() {
        return 0.0;
    }
    let shape = f64::from(degrees) / 2.0;
    let x = statistic / 2.0;

    // The gamma function of a multiple of 1/2 is a product that ends at that of 1/2 or 1.
    let last_factor = if degrees % 2 == 1 { PI.sqrt() } else { 1.0 };
    let gamma = last_factor * (1..degrees.div_ceil(2)).map(|step| shape - f64::from(step)).product::<f64>();
    let scale = (shape * x.ln() - x).exp() / gamma;

    if x < shape + 1.0 {
        // The power series of the lower function, in Horner's form.
        let series = (1..=TERMS).rev().fold(1.0, |rest, n| 1.0 + rest * x / (shape + f64::from(n)));
        return 1.0 - scale * series / shape;
    }
    // Legendre's continued fraction, from its end. Unlike 1 minus the series, it is precise for tiny probabilities.
    let fraction =
        (1..=TERMS).rev().map(f64::from).fold(0.0, |rest, n| n * (n - shape) / (x + 2.0 * n + 1.0 - shape - rest));
    scale / (x + 1.0 - shape - fraction)
}

/// Returns the number of standard errors on each side of a normal confidence interval, such as 1.96 for 0.95.
fn critical_value(confidence: f64) -> f64 {
    // No float below 1 needs more than 9 standard errors.
    let mut bounds = 0.0_f64..16.0_f64;
    for _ in 0..f64::MANTISSA_DIGITS {
        let middle = bounds.start.midpoint(bounds.end);
        if chi_square_tail(middle * middle, 1) > 1.0 - confidence {
            bounds.start = middle;
        } else {
            bounds.end = middle;
        }
    }
    bounds.end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distributions_match_reference_values() {
        let is_close = |actual: f64, expected: f64| (actual / expected - 1.0).abs() < 1e-9;
        for (statistic, degrees, expected) in [
            (0.01, 1, 9.20344325446e-01),
            (2.9, 1, 8.85795525798e-02),
            (3.1, 1, 7.82922941464e-02),
            (200.0, 1, 2.08848758376e-45),
            (1.0, 2, 6.06530659713e-01),
            (9.0, 2, 1.11089965382e-02),
            (7.5, 3, 5.75584519726e-02),
            (10.0, 15, 8.19739919504e-01),
            (40.0, 15, 4.53498135102e-04),
        ] {
            let actual = chi_square_tail(statistic, degrees);
            assert!(is_close(actual, expected), "{statistic} with {degrees} degrees: {actual}");
        }
        for (confidence, expected) in [(0.8, 1.281_551_565_545), (0.95, 1.959_963_984_54), (0.999, 3.290_526_731_492)] {
            assert!(is_close(critical_value(confidence), expected), "{confidence}");
        }
    }
}
