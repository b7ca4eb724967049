//! `--sort-by`: orders rows or objects by the first value that a JSONPath finds in each object.

use apimachinery::quantity::Quantity;
use tree::Value;

use crate::formats::go_print;
use crate::formats::jsonpath::{JsonPathTemplate, relaxed_expression};
use crate::{Result, fail};

pub struct SortField {
    expression: String,
    path: JsonPathTemplate,
}

/// The value that an object is sorted by, if it has the field.
pub struct SortKey {
    value: Option<Value>,
    quantity: Option<Quantity>,
}

impl SortField {
    pub fn parse(text: &str) -> Result<SortField> {
        let expression = relaxed_expression(text)?;
        Ok(SortField { path: JsonPathTemplate::parse(&expression, true)?, expression })
    }

    pub fn key(&self, object: &Value) -> Result<SortKey> {
        let value = self.path.find(object)?.into_iter().next().and_then(|values| values.into_iter().next());
        let quantity = value.as_ref().and_then(|value| Quantity::parse(value.as_str()?).ok());
        Ok(SortKey { value, quantity })
    }

    /// Equal keys keep their order. As upstream, items without the field come first, in reverse order.
    pub fn sort<T>(&self, items: Vec<(SortKey, T)>) -> Result<Vec<T>> {
        if !items.is_empty() && items.iter().all(|(key, _)| key.value.is_none()) {
            fail!(
                "couldn't find any field with path {} in the list of objects",
                go_compat::quote(&self.expression)
            );
        }
        Ok(self.merge_sort(items)?.into_iter().map(|(_, item)| item).collect())
    }

    /// The standard sort may panic here: quantities mixed with other strings have no total order.
    fn merge_sort<T>(&self, mut items: Vec<(SortKey, T)>) -> Result<Vec<(SortKey, T)>> {
        if items.len() < 2 {
            return Ok(items);
        }
        let mut merged = Vec::with_capacity(items.len());
        let mut later = self.merge_sort(items.split_off(items.len() / 2))?.into_iter().peekable();
        let mut earlier = self.merge_sort(items)?.into_iter().peekable();
        while let (Some((earlier_key, _)), Some((later_key, _))) = (earlier.peek(), later.peek()) {
            merged.extend(if self.is_less(later_key, earlier_key)? { later.next() } else { earlier.next() });
        }
        merged.extend(earlier.chain(later));
        Ok(merged)
    }

    fn is_less(&self, left: &SortKey, right: &SortKey) -> Result<bool> {
        if let (Some(left), Some(right)) = (&left.quantity, &right.quantity) {
            return Ok(left < right);
        }
        Ok(match (&left.value, &right.value) {
            (None, _) => true,
            (_, None | Some(Value::Null)) => false,
            (Some(Value::Null), _) => true,
            (Some(Value::String(left)), Some(Value::String(right))) => left < right,
            (Some(Value::Number(left)), Some(Value::Number(right))) => {
                match (left.as_i64(), right.as_i64()) {
                    (Some(left), Some(right)) => left < right,
                    _ => left.as_f64() < right.as_f64(),
                }
            }
            (Some(value), _) => {
                fail!("Field {} is an unsortable type: {}", self.expression, go_print::type_name(value))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn order(objects: &Value) -> Result<Vec<usize>> {
        let field = SortField::parse("k")?;
        let keys = objects.as_array().unwrap().iter().map(|object| field.key(object).unwrap());
        field.sort(keys.zip(0..).collect())
    }

    #[test]
    fn keys_compare_by_their_type() {
        for (objects, expected) in [
            (json!([{"k": 10}, {"k": 9}, {"k": 10}]), [1, 0, 2]),
            (json!([{"k": "1Gi"}, {"k": "500Mi"}, {"k": "2"}]), [2, 1, 0]),
            (json!([{"k": "b"}, {"k": "a10"}, {"k": "a9"}]), [1, 2, 0]),
            (json!([{}, {"k": "a"}, {}]), [2, 0, 1]),
        ] {
            assert_eq!(order(&objects).unwrap(), expected, "{objects}");
        }
    }

    #[test]
    fn absent_and_unsortable_fields_fail() {
        assert!(order(&json!([{}])).unwrap_err().to_string().starts_with("couldn't find any field"));
        assert!(order(&json!([{"k": {}}, {"k": {}}])).unwrap_err().to_string().contains("unsortable"));
    }
}
