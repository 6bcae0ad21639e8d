//! Inserts calls to [`Guard`]s into a parsed expression, because the CEL library has no hook for measuring an
//! evaluation.

use cel::IdedExpr;
use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, ListExpr, LiteralValue, operators,
};

use super::analysis::{literal, namespace};
use super::guard::Guard;

/// The accumulator variable of CEL's macros. A loop step that uses it must stay in its original form, without guards
/// around its operands. Otherwise the library would not recognize the step, and would not append to the accumulator in
/// place.
const ACCUMULATOR: &str = "@result";
/// The hidden variable that holds a call's target and arguments while the call's cost is estimated.
const OPERANDS: &str = "@operands";
/// The methods whose work or result can be far larger than their operands.
const EXPENSIVE: [&str; 6] = [
    "replace",
    "join",
    "split",
    "distinct",
    "indexOf",
    "lastIndexOf",
];

/// Returns the expression with calls inserted that count the cost and check the precision of numbers.
pub(super) fn guarded(tree: &IdedExpr) -> IdedExpr {
    let mut tree = tree.clone();
    operand(&mut tree, Guard::Read);
    tree
}

/// Rewrites a node, and passes its result through a guard. Like [`visit`], it returns the number of operations.
fn operand(node: &mut IdedExpr, guard: Guard) -> i64 {
    let operations = visit(node);
    let is_free = match &node.expr {
        Expr::Literal(_) => literal(node).is_none_or(|text| text.len() < 64),
        Expr::Ident(name) => name == ACCUMULATOR,
        _ => false,
    };
    if !is_free {
        *node = call_of(guard.name(), vec![std::mem::take(node)]);
    }
    operations
}

/// Rewrites a map or list from which only one element is read. A variable or a field needs no guard, because it is not
/// copied.
fn container(node: &mut IdedExpr) -> i64 {
    if matches!(node.expr, Expr::Ident(_) | Expr::Select(_)) {
        visit(node)
    } else {
        operand(node, Guard::View)
    }
}

/// Rewrites a node and returns its number of operations. Loop steps are not counted here, because the loop's guard
/// charges for them at run time.
fn visit(node: &mut IdedExpr) -> i64 {
    let read = |node: &mut IdedExpr| operand(node, Guard::Read);
    1 + match &mut node.expr {
        Expr::Select(select) => container(&mut select.operand),
        Expr::List(list) => list.elements.iter_mut().map(read).sum(),
        Expr::Map(map) => {
            let entries = map.entries.iter_mut().map(|entry| match &mut entry.expr {
                EntryExpr::MapEntry(entry) => read(&mut entry.key) + read(&mut entry.value),
                EntryExpr::StructField(field) => read(&mut field.value),
            });
            entries.sum()
        }
        Expr::Comprehension(each) => {
            let step = visit(&mut each.loop_cond) + visit(&mut each.loop_step);
            let once =
                visit(&mut each.iter_range) + read(&mut each.accu_init) + visit(&mut each.result);
            let range = std::mem::take(&mut each.iter_range);
            each.iter_range = call_of(Guard::Loop.name(), vec![number(step), range]);
            once
        }
        Expr::Call(call) => {
            let operations = visit_operands(call);
            node.expr = replacement(std::mem::take(call));
            operations
        }
        _ => 0,
    }
}

fn visit_operands(call: &mut CallExpr) -> i64 {
    let is_math = namespace(call) == Some("math");
    let is_method = namespace(call).is_none();
    let name = call.func_name.as_str();
    let is_step = matches!(call.args.first(), Some(IdedExpr { expr: Expr::Ident(first), .. }) if first == ACCUMULATOR);
    let target = call.target.as_deref_mut().filter(|_| is_method);
    let operands = target.into_iter().chain(&mut call.args).enumerate();
    let operations = operands.map(|(place, node)| match (name, place) {
        _ if is_step || Guard::comparison(name).is_some() => visit(node),
        (
            operators::CONDITIONAL
            | operators::LOGICAL_AND
            | operators::LOGICAL_OR
            | operators::LOGICAL_NOT
            | operators::NOT_STRICTLY_FALSE,
            _,
        ) => visit(node),
        (operators::INDEX | operators::OPT_INDEX | operators::OPT_SELECT, 0) => container(node),
        ("size" | "first" | "last", _) => operand(node, Guard::View),
        ("matches" | "regex_replace", 1) if literal(node).is_none() => {
            operand(node, Guard::Pattern)
        }
        ("string", _) => operand(node, Guard::Digits),
        ("double" | "type" | operators::MULTIPLY | operators::DIVIDE, _) => {
            operand(node, Guard::Round)
        }
        ("int" | "uint" | operators::ADD | operators::SUBSTRACT | operators::NEGATE, _) => {
            operand(node, Guard::Number)
        }
        ("sum" | "sort" | "math.@max" | "math.@min", _)
        | ("format" | "@sortByAssociatedKeys", 1) => operand(node, Guard::Numbers),
        _ if is_math => operand(node, Guard::Number),
        _ => operand(node, Guard::Read),
    });
    operations.sum()
}

/// Replaces a call with a guard, if the guard must see all the operands together.
fn replacement(mut call: CallExpr) -> Expr {
    let name = call.func_name.clone();
    let guard = Guard::comparison(&name).or_else(|| (name == "matches").then_some(Guard::Matches));
    let is_expensive = call.target.is_some() && EXPENSIVE.contains(&name.as_str());
    if guard.is_none() && !is_expensive {
        return Expr::Call(call);
    }
    let target = call.target.take().map(|target| *target);
    let operands: Vec<IdedExpr> = target.into_iter().chain(call.args).collect();
    if let Some(guard) = guard {
        return call_of(guard.name(), operands).expr;
    }
    let variable = || node(Expr::Ident(OPERANDS.to_owned()));
    let nth = |place: usize| call_of(operators::INDEX, vec![variable(), number(place as i64)]);
    let result = node(Expr::Call(CallExpr {
        func_name: name.clone(),
        target: Some(Box::new(nth(0))),
        args: (1..operands.len()).map(nth).collect(),
    }));
    let method = node(Expr::Literal(LiteralValue::String(name.into())));
    let list = |elements| node(Expr::List(ListExpr::new(elements)));
    // CEL can bind a variable only with a loop, so this loops over an empty list.
    Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: list(Vec::new()),
        iter_var: "#unused".to_owned(),
        iter_var2: None,
        accu_var: OPERANDS.to_owned(),
        accu_init: call_of(Guard::Estimate.name(), vec![method, list(operands)]),
        loop_cond: node(Expr::Literal(LiteralValue::Boolean(false.into()))),
        loop_step: variable(),
        result,
    }))
}

fn call_of(function: &str, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr {
        func_name: function.to_owned(),
        target: None,
        args,
    }))
}

fn number(number: i64) -> IdedExpr {
    node(Expr::Literal(LiteralValue::Int(number.into())))
}

fn node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}
