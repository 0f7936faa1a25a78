//! Natural sort order: numbers in names compare by value, so `web.2` sorts before `web.10`.

use std::cmp::Ordering;

/// Compares two names in natural order.
pub fn natural(mut left: &str, mut right: &str) -> Ordering {
    loop {
        let (left_part, left_rest) = part(left);
        let (right_part, right_rest) = part(right);
        let are_numbers = left_part.starts_with(is_digit) && right_part.starts_with(is_digit);
        let order = if are_numbers {
            number_order(left_part, right_part)
        } else {
            left_part.cmp(right_part)
        };
        if order != Ordering::Equal || left_part.is_empty() {
            return order;
        }
        left = left_rest;
        right = right_rest;
    }
}

/// Splits off the leading run of digits, or of non-digits.
fn part(text: &str) -> (&str, &str) {
    let digits = text.starts_with(is_digit);
    text.split_at(
        text.find(|letter: char| is_digit(letter) != digits)
            .unwrap_or(text.len()),
    )
}

fn is_digit(letter: char) -> bool {
    letter.is_ascii_digit()
}

/// Compares runs of digits by value, however long they are.
fn number_order(left: &str, right: &str) -> Ordering {
    let left = left.trim_start_matches('0');
    let right = right.trim_start_matches('0');
    left.len().cmp(&right.len()).then_with(|| left.cmp(right))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_compare_by_value() {
        let mut names = ["web.10", "web.2", "web", "api.1", "web.02"];
        names.sort_by(|left, right| natural(left, right));
        assert_eq!(names, ["api.1", "web", "web.2", "web.02", "web.10"]);
    }
}
