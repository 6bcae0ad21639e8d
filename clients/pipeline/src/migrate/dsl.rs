//! Translates StreamForge's expressions to CEL. Anything whose meaning is in doubt gives `None`.
//!
//! StreamForge has a colon form (`AND:/a,==,1:/b,>,2`) and a function form (`and($a == 1, field('/b') > 2)`).

use super::quoted;
use crate::expression::json::field_path;

const OPERATORS: [&str; 6] = ["==", "!=", ">=", "<=", ">", "<"];
/// How deeply calls may nest.
const DEPTH_MAX: usize = 32;

/// A function, its number of arguments, and its CEL. `#n` is an argument as a field, and `@n` is one as it is.
const FUNCTIONS: [(&str, usize, &str); 36] = [
    ("field", 1, "#0"),
    ("extract", 1, "#0"),
    ("not", 1, "!(@0)"),
    ("is_null", 1, "#0 == null"),
    ("is_not_null", 1, "#0 != null"),
    ("is_empty", 1, "size(#0) == 0"),
    ("is_not_empty", 1, "size(#0) > 0"),
    ("is_blank", 1, "#0.trim() == \"\""),
    ("starts_with", 2, "#0.startsWith(@1)"),
    ("ends_with", 2, "#0.endsWith(@1)"),
    ("contains", 2, "#0.contains(@1)"),
    ("regex", 2, "#0.matches(@1)"),
    ("length", 1, "size(#0)"),
    ("array_length", 1, "size(#0)"),
    ("array_contains", 2, "(@1 in #0)"),
    ("key_prefix", 1, "(key != null && key.startsWith(@0))"),
    ("key_matches", 1, "(key != null && key.matches(@0))"),
    ("header", 1, "headers[?@0].orValue(null)"),
    ("uppercase", 1, "#0.upperAscii()"),
    ("lowercase", 1, "#0.lowerAscii()"),
    ("trim", 1, "#0.trim()"),
    ("split", 2, "#0.split(@1)"),
    ("join", 2, "#0.join(@1)"),
    ("to_string", 1, "string(#0)"),
    ("to_int", 1, "int(#0)"),
    ("to_float", 1, "double(#0)"),
    ("add", 2, "(double(#0) + double(#1))"),
    ("sub", 2, "(double(#0) - double(#1))"),
    ("mul", 2, "(double(#0) * double(#1))"),
    ("div", 2, "(double(#0) / double(#1))"),
    ("now_iso", 0, "now()"),
    ("from_epoch", 1, "from_unix_ms(#0)"),
    ("from_epoch_seconds", 1, "from_unix_ms(#0 * 1000)"),
    ("to_epoch", 1, "unix_ms(timestamp(#0))"),
    ("to_iso", 1, "timestamp(#0)"),
    ("format_date", 2, "format_time(timestamp(#0), @1)"),
];

pub(super) fn filter(text: &str) -> Option<String> {
    if is_function_form(text) {
        function_form(text.trim(), 0)
    } else {
        colon_filter(text.trim(), "value", 0)
    }
}

pub(super) fn value(text: &str) -> Option<String> {
    let text = text.trim();
    if is_function_form(text) {
        return function_form(text, 0);
    }
    if let Some(fields) = text.strip_prefix("CONSTRUCT:") {
        return object(fields.split(':'), |path| field("value", path));
    }
    field("value", text).filter(|_| !text.contains([':', ',']))
}

/// `HASH:SHA256,/from,to` as the field to set and its expression.
pub(super) fn hash(text: &str) -> Option<(String, String)> {
    match *text
        .trim()
        .strip_prefix("HASH:")?
        .split(',')
        .collect::<Vec<_>>()
    {
        [kind @ ("SHA256" | "SHA512"), from, to] => Some((
            to.to_owned(),
            format!("{}({})", kind.to_lowercase(), field("value", from)?),
        )),
        _ => None,
    }
}

pub(super) fn key(text: &str) -> Option<String> {
    if let Some(constant) = text.strip_prefix("CONSTANT:") {
        return Some(quoted(constant));
    }
    let Some((head, rest)) = text.split_once("{/") else {
        return value(text);
    };
    let mut parts = vec![quoted(head)];
    for part in rest.split("{/") {
        let (path, tail) = part.split_once('}')?;
        parts.extend([
            format!("string({})", field("value", &format!("/{path}"))?),
            quoted(tail),
        ]);
    }
    parts.retain(|part| part != "\"\"");
    Some(parts.join(" + "))
}

pub(super) fn header(operation: &str) -> Option<String> {
    match operation.split_once(':') {
        Some(("FROM", path)) => field("value", path),
        Some(("COPY", name)) => Some(format!("headers[?{}].orValue(null)", quoted(name))),
        None if operation == "REMOVE" => Some("null".to_owned()),
        _ => Some(quoted(operation)),
    }
}

pub(super) fn timestamp(text: &str) -> Option<String> {
    match text.split_once(':') {
        Some(("FROM", path)) => field("value", path),
        Some(("ADD", seconds)) => Some(format!(
            "time + duration(\"{}s\")",
            seconds.parse::<u32>().ok()?
        )),
        Some(("SUBTRACT", seconds)) => Some(format!(
            "time - duration(\"{}s\")",
            seconds.parse::<u32>().ok()?
        )),
        None if text == "CURRENT" => Some("now()".to_owned()),
        None if text == "PRESERVE" => Some("time".to_owned()),
        _ => field("value", text),
    }
}

fn colon_filter(text: &str, root: &str, depth: usize) -> Option<String> {
    let depth = Some(depth + 1).filter(|depth| *depth < DEPTH_MAX)?;
    if text.starts_with('/') {
        let (path, test) = text.split_once(',')?;
        return guarded(root, path, |field| comparison(field, test));
    }
    let (keyword, rest) = text.split_once(':').unwrap_or((text, ""));
    let (first, second) = rest.split_once(',').unwrap_or((rest, ""));
    let on_key = |method: &str| Some(format!("(key != null && key.{method}({}))", quoted(rest)));
    let each = |method: &str| {
        guarded(root, first, |list| {
            Some(format!(
                "{list}.{method}(item, {})",
                colon_filter(second, "item", depth)?
            ))
        })
    };
    match keyword {
        "AND" | "OR" => {
            let parts: Option<Vec<String>> = operands(rest)?
                .iter()
                .map(|part| colon_filter(part, root, depth))
                .collect();
            Some(format!(
                "({})",
                parts?.join(if keyword == "AND" { " && " } else { " || " })
            ))
        }
        "NOT" => Some(format!("!({})", colon_filter(rest, root, depth)?)),
        "EXISTS" => exists(root, rest),
        "NOT_EXISTS" => Some(format!("!({})", exists(root, rest)?)),
        "REGEX" => guarded(root, first, |field| {
            Some(format!("{field}.matches({})", quoted(second)))
        }),
        "ARRAY_ANY" => each("exists"),
        "ARRAY_ALL" => each("all"),
        "ARRAY_CONTAINS" => guarded(root, first, |list| {
            Some(format!("{} in {list}", literal(second)))
        }),
        "ARRAY_LENGTH" => guarded(root, first, |list| {
            comparison(&format!("size({list})"), second)
        }),
        "KEY_EXISTS" => Some("key != null".to_owned()),
        "KEY_PREFIX" => on_key("startsWith"),
        "KEY_SUFFIX" => on_key("endsWith"),
        "KEY_CONTAINS" => on_key("contains"),
        "KEY_MATCHES" => on_key("matches"),
        "HEADER_EXISTS" => Some(format!("{} in headers", quoted(rest))),
        "HEADER" => {
            let (name, (operator, wanted)) = (quoted(first), second.split_once(',')?);
            let test = match operator {
                "==" | "!=" => format!("headers[{name}] {operator} {}", quoted(wanted)),
                _ => comparison(&format!("double(headers[{name}])"), second)
                    .filter(|_| wanted.parse::<f64>().is_ok())?,
            };
            Some(format!("({name} in headers && {test})"))
        }
        "TIMESTAMP_AGE" => comparison("(unix_ms(now()) - unix_ms(time)) / 1000", rest),
        "TIMESTAMP_AFTER" => Some(format!("unix_ms(time) > {}", rest.parse::<i64>().ok()?)),
        "TIMESTAMP_BEFORE" => Some(format!("unix_ms(time) < {}", rest.parse::<i64>().ok()?)),
        _ => None,
    }
}

/// Splits at colons, keeping each keyword with its argument. A nested `AND` or `OR` has no clear end.
fn operands(text: &str) -> Option<Vec<String>> {
    let (mut operands, mut open) = (Vec::new(), String::new());
    for part in text.split(':') {
        open.push_str(part);
        match part {
            "AND" | "OR" => return None,
            _ if part != "KEY_EXISTS"
                && part.chars().all(|c| c.is_ascii_uppercase() || c == '_') =>
            {
                open.push(':')
            }
            _ => operands.push(std::mem::take(&mut open)),
        }
    }
    open.is_empty().then_some(operands)
}

/// `test` is `OPERATOR,VALUE`.
fn comparison(left: &str, test: &str) -> Option<String> {
    let (operator, right) = test
        .split_once(',')
        .filter(|(operator, _)| OPERATORS.contains(operator))?;
    Some(format!("{left} {operator} {}", literal(right)))
}

fn literal(text: &str) -> String {
    if is_scalar(text) {
        text.to_owned()
    } else {
        quoted(text)
    }
}

fn is_scalar(text: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(text)
        .is_ok_and(|json| json.is_number() || json.is_boolean() || json.is_null())
}

/// A test of a field that is false, rather than an error, when the field is missing.
fn guarded(root: &str, path: &str, test: impl FnOnce(&str) -> Option<String>) -> Option<String> {
    Some(format!(
        "({} && {})",
        exists(root, path)?,
        test(&field(root, path)?)?
    ))
}

fn exists(root: &str, pointer: &str) -> Option<String> {
    let (mut parent, mut tests) = (root.to_owned(), Vec::new());
    for name in names(pointer)? {
        let child = step(&parent, &name);
        tests.push(match name.parse::<u32>() {
            Ok(index) => format!("size({parent}) > {index}"),
            Err(_) if child.ends_with(']') => format!("{} in {parent}", quoted(&name)),
            Err(_) => format!("has({child})"),
        });
        parent = child;
    }
    Some(tests.join(" && "))
}

fn field(root: &str, pointer: &str) -> Option<String> {
    Some(
        names(pointer)?
            .iter()
            .fold(root.to_owned(), |parent, name| step(&parent, name)),
    )
}

fn names(pointer: &str) -> Option<Vec<String>> {
    (pointer.starts_with('/') && pointer.len() > 1)
        .then(|| field_path(pointer))
        .filter(|names| names.len() < DEPTH_MAX)
}

fn step(parent: &str, name: &str) -> String {
    let is_word = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    match name.parse::<u32>() {
        Ok(index) => format!("{parent}[{index}]"),
        Err(_) if is_word && !["in", "true", "false", "null"].contains(&name) => {
            format!("{parent}.{name}")
        }
        Err(_) => format!("{parent}[{}]", quoted(name)),
    }
}

/// Each entry is `NAME=VALUE`.
fn object<'a>(
    entries: impl Iterator<Item = &'a str>,
    value: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let entry = |entry: &str| {
        let (name, from) = entry.split_once('=')?;
        Some(format!("{}: {}", quoted(name.trim()), value(from.trim())?))
    };
    Some(format!(
        "{{{}}}",
        entries.map(entry).collect::<Option<Vec<_>>>()?.join(", ")
    ))
}

fn is_function_form(text: &str) -> bool {
    text.trim()
        .starts_with(|c: char| c == '$' || c.is_ascii_lowercase())
}

fn function_form(text: &str, depth: usize) -> Option<String> {
    let depth = Some(depth + 1).filter(|depth| *depth < DEPTH_MAX)?;
    for operator in OPERATORS {
        if let [left, right] = *split_outside(text, operator) {
            let test = |left: &str| {
                Some(format!(
                    "{left} {operator} {}",
                    function_form(right, depth)?
                ))
            };
            return match pointer(left) {
                Some(path) if right != "null" => guarded("value", &path, test),
                Some(_) | None => test(&function_form(left, depth)?),
            };
        }
    }
    if let Some(path) = pointer(text) {
        return field("value", &path);
    }
    if let Some(text) = unquoted(text) {
        return Some(quoted(text));
    }
    let Some((name, arguments)) = text.strip_suffix(')').and_then(|call| call.split_once('('))
    else {
        return is_scalar(text).then(|| text.to_owned());
    };
    let arguments: Vec<&str> = split_outside(arguments, ",")
        .into_iter()
        .filter(|argument| !argument.is_empty())
        .collect();
    let plain = |argument: &str| function_form(argument, depth);
    let as_field = |argument: &str| {
        unquoted(argument)
            .and_then(|path| field("value", path))
            .or_else(|| plain(argument))
    };
    let joined = |between: &str| {
        Some(format!(
            "({})",
            arguments
                .iter()
                .map(|part| plain(part))
                .collect::<Option<Vec<_>>>()?
                .join(between)
        ))
    };
    match (name, arguments.as_slice()) {
        ("and", [_, ..]) => joined(" && "),
        ("or", [_, ..]) => joined(" || "),
        ("exists" | "not_exists", [path]) => {
            let path = pointer(path).or_else(|| unquoted(path).map(str::to_owned))?;
            Some(format!(
                "{}({})",
                if name == "exists" { "" } else { "!" },
                exists("value", &path)?
            ))
        }
        ("construct", _) => object(arguments.iter().copied(), as_field),
        _ => {
            let (.., template) = FUNCTIONS
                .iter()
                .find(|(own, count, _)| *own == name && *count == arguments.len())?;
            let (mut cel, mut chars) = (String::new(), template.chars());
            while let Some(c) = chars.next() {
                let mut argument = || arguments.get(chars.next()?.to_digit(10)? as usize).copied();
                match c {
                    '#' => cel.push_str(&as_field(argument()?)?),
                    '@' => cel.push_str(&plain(argument()?)?),
                    _ => cel.push(c),
                }
            }
            Some(cel)
        }
    }
}

/// The JSON pointer of `$a.b`, `$('/a/b')` or `field('/a/b')`.
fn pointer(text: &str) -> Option<String> {
    if let Some(call) = text
        .strip_prefix("$(")
        .or_else(|| text.strip_prefix("field("))
    {
        return unquoted(call.strip_suffix(')')?).map(str::to_owned);
    }
    let path = text.strip_prefix('$').filter(|path| {
        path.chars()
            .all(|c| c.is_alphanumeric() || "._".contains(c))
    })?;
    Some(format!("/{}", path.replace('.', "/")))
}

fn unquoted(text: &str) -> Option<&str> {
    ['\'', '"'].into_iter().find_map(|quote| {
        text.strip_prefix(quote)?
            .strip_suffix(quote)
            .filter(|inner| !inner.contains(quote))
    })
}

/// Splits at a separator that is outside quotes and parentheses.
fn split_outside<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let (mut parts, mut start, mut depth, mut quote) = (Vec::new(), 0, 0_usize, None);
    for (at, c) in text.char_indices() {
        match (quote, c) {
            (Some(open), _) => quote = Some(open).filter(|open| *open != c),
            (None, '\'' | '"') => quote = Some(c),
            (None, '(') => depth += 1,
            (None, ')') => depth = depth.saturating_sub(1),
            (None, _)
                if depth == 0 && at >= start && text.split_at(at).1.starts_with(separator) =>
            {
                parts.extend(text.get(start..at).map(str::trim));
                start = at + separator.len();
            }
            (None, _) => {}
        }
    }
    parts.extend(text.get(start..).map(str::trim));
    parts
}
