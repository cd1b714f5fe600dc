//! Evaluates SQL/JSON path expressions in lax mode.
//!
//! Lax mode has no structural errors. A missing member or element yields no item, an array is unwrapped by one level
//! where a step needs its elements, and any other value counts as an array of itself.

use std::cmp::Ordering;

use super::{
    Budget,
    build::join,
    check_count,
    path_syntax::{self, Index, Path, Predicate, Start, Step},
    rows,
    tree::Node,
};
use crate::{
    Call, Function, Result,
    Type::{Array, Bool, Jsonb, Text},
    Value,
};

pub(super) static FUNCTIONS: &[Function] = &[
    Function::new("jsonb_path_query", &[Jsonb, Text], Array(&Jsonb), |call| {
        match query(call, |items| rows(items.iter().map(|item| item.to_value())))? {
            Value::Null => Ok(Value::Array(Vec::new())),
            rows => Ok(rows),
        }
    }),
    Function::new("jsonb_path_query_first", &[Jsonb, Text], Jsonb, |call| {
        query(call, |items| or_null!(items.first()).to_value())
    }),
    Function::new("jsonb_path_query_array", &[Jsonb, Text], Jsonb, |call| {
        query(call, |items| join(["[", ", ", "]"], items.iter().map(|item| item.to_text())))
    }),
    Function::new("jsonb_path_exists", &[Jsonb, Text], Bool, exists),
    Function::new("@?", &[Jsonb, Text], Bool, exists),
];

fn exists<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    query(call, |items| Ok(Value::Bool(!items.is_empty())))
}

fn query(call: &Call<'_>, finish: fn(&[&Node<'_>]) -> Result<Value<'static>>) -> Result<Value<'static>> {
    let path = path_syntax::parse(call.text(1)?)?;
    let root = or_null!(Node::parse(call.text(0)?)?);
    finish(&Evaluator { root: &root, budget: Budget::default() }.items(&path, &root)?)
}

/// The result of a predicate. In this order, `&&` is the minimum and `||` is the maximum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Truth {
    False,
    Unknown,
    True,
}

impl From<bool> for Truth {
    fn from(is_true: bool) -> Self {
        if is_true { Self::True } else { Self::False }
    }
}

struct Evaluator<'a> {
    root: &'a Node<'a>,
    budget: Budget,
}

impl<'a> Evaluator<'a> {
    fn items(&mut self, path: &'a Path<'a>, current: &'a Node<'a>) -> Result<Vec<&'a Node<'a>>> {
        self.budget.spend(1 + path.steps.len())?;
        let mut items = vec![match &path.start {
            Start::Root => self.root,
            Start::Current => current,
            Start::Literal(literal) => literal,
        }];
        for step in &path.steps {
            for item in std::mem::take(&mut items) {
                self.step(step, item.as_elements(), &mut items)?;
            }
        }
        Ok(items)
    }

    /// Applies `step` to one item, given as its `elements`, and appends the results to `out`.
    fn step(&mut self, step: &'a Step<'a>, elements: &'a [Node<'a>], out: &mut Vec<&'a Node<'a>>) -> Result<()> {
        let length_before = out.len();
        match step {
            Step::Member(key) => {
                self.budget.spend(elements.len())?;
                out.extend(elements.iter().filter_map(|element| element.member(key)));
            }
            Step::AllMembers => {
                self.budget.spend(elements.len())?;
                for element in elements {
                    if let Node::Object(members) = element {
                        out.extend(members.iter().map(|(_, value)| value));
                    }
                }
            }
            Step::Elements(ranges) => {
                self.budget.spend(ranges.len())?;
                let length = elements.len() as i64;
                let position = |index| match index {
                    Index::FromFirst(offset) => i64::from(offset),
                    Index::BeforeLast(offset) => length - 1 - i64::from(offset),
                };
                for &(first, last) in ranges {
                    let [start, end] = [position(first), position(last) + 1].map(|at| at.clamp(0, length) as usize);
                    out.extend(elements.get(start..end).unwrap_or_default());
                    check_count(out.len())?;
                }
            }
            Step::Filter(predicate) => {
                for element in elements {
                    if self.test(predicate, element)? == Truth::True {
                        out.push(element);
                    }
                }
            }
        }
        self.budget.spend(out.len() - length_before)?;
        check_count(out.len())
    }

    fn test(&mut self, predicate: &'a Predicate<'a>, current: &'a Node<'a>) -> Result<Truth> {
        match predicate {
            Predicate::Any(terms) => {
                terms.iter().try_fold(Truth::False, |truth, term| Ok(truth.max(self.test(term, current)?)))
            }
            Predicate::All(terms) => {
                terms.iter().try_fold(Truth::True, |truth, term| Ok(truth.min(self.test(term, current)?)))
            }
            Predicate::Not(term) => Ok(match self.test(term, current)? {
                Truth::Unknown => Truth::Unknown,
                truth => (truth == Truth::False).into(),
            }),
            Predicate::Exists(path) => Ok((!self.items(path, current)?.is_empty()).into()),
            Predicate::Compare(left, orderings, right) => {
                let (left, right) = (self.items(left, current)?, self.items(right, current)?);
                let mut truth = Truth::False;
                for left in left.iter().flat_map(|item| item.as_elements()) {
                    self.budget.spend(1 + right.len())?;
                    for right in right.iter().flat_map(|item| item.as_elements()) {
                        self.budget.spend(left.comparison_steps().max(right.comparison_steps()))?;
                        truth = truth.max(compare(left, orderings, right)?);
                    }
                }
                Ok(truth)
            }
        }
    }
}

fn compare(left: &Node<'_>, orderings: &[Ordering], right: &Node<'_>) -> Result<Truth> {
    Ok(match left.compare_scalars(right)? {
        Some(ordering) => orderings.contains(&ordering).into(),
        // Null differs from every other value, but is neither less nor greater.
        None if matches!(left, Node::Null) || matches!(right, Node::Null) => {
            (orderings == [Ordering::Less, Ordering::Greater]).into()
        }
        None => Truth::Unknown,
    })
}
