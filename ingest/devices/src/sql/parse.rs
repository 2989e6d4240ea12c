//! Parses with sqlparser, and keeps the part of its syntax tree that IoT's SQL has. All else is refused by name.
//!
//! sqlparser's own SELECT has no VALUE and reads only tables. So it sees a placeholder for each nested SELECT, which is
//! parsed separately.

use serde_json::Value;
use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, FunctionArg, FunctionArgExpr, FunctionArguments, ObjectName, Subscript,
    UnaryOperator,
};
use sqlparser::dialect::Dialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Tokenizer};

use super::arithmetic::Arithmetic;
use super::expr::{Expr, Operator, Type};
use super::outline::{NESTED, fold_nested, selects_value};
use super::select::{Column, Projection, Select};
use super::{Query, functions};
use crate::topic::check_filter;

const SQL_BYTES_MAX: usize = 4 << 10;
/// Bounds the stack: for parentheses in the parser, and for chains of operators in the evaluation.
const NESTING_MAX: usize = 16;
const DEPTH_MAX: usize = 100;
/// Each nested SELECT has a parser of its own, with its own `NESTING_MAX`.
const SELECT_DEPTH_MAX: usize = 4;

#[derive(Debug)]
pub struct Iot;

impl Dialect for Iot {
    fn is_identifier_start(&self, c: char) -> bool {
        c.is_alphabetic() || c == '_'
    }

    fn is_identifier_part(&self, c: char) -> bool {
        c.is_alphanumeric() || c == '_'
    }

    /// Double quotes make a string.
    fn is_delimited_identifier_start(&self, c: char) -> bool {
        c == '`'
    }

    fn supports_dictionary_syntax(&self) -> bool {
        true
    }

    /// Payloads have fields such as `interval` and `position`, and `substring` or `floor` are ordinary functions.
    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<ast::Expr, ParserError>> {
        use Keyword::{CASE, CAST, FALSE, FROM, NOT, NULL, SELECT, TRUE, WHEN, WHERE};
        let next = parser.peek_token();
        let Token::Word(word) = &next.token else { return None };
        match word.keyword {
            CASE | CAST | FALSE | NOT | NULL | TRUE => None,
            FROM | SELECT | WHEN | WHERE => Some(parser.expected("an expression", next)),
            _ => Some(parser.parse_identifier().and_then(|name| match parser.peek_token().token {
                Token::LParen => parser.parse_function(ObjectName::from(vec![name])),
                _ => Ok(ast::Expr::Identifier(name)),
            })),
        }
    }
}

/// Where an expression stands.
#[derive(Copy, Clone)]
struct Context<'a> {
    /// Of the innermost SELECT, or of a template's expression.
    tokens: &'a [TokenWithSpan],
    depth: usize,
    select_depth: usize,
}

pub fn query(sql: &str) -> Result<Query, String> {
    let (select, filter) = select(Context { tokens: &tokenize(sql)?, depth: 0, select_depth: 0 }, topic_filter)?;
    filter.as_deref().map(check_filter).transpose()?;
    Ok(Query { filter, select })
}

pub fn expression(source: &str) -> Result<Expr, String> {
    let tokens = &tokenize(source)?;
    convert(&whole(fold_nested(tokens), |parser| parser.parse_expr())?, Context { tokens, depth: 0, select_depth: 0 })
}

/// Also returns what `from` has parsed after FROM.
fn select<T>(context: Context, from: fn(&mut Parser) -> Result<T, ParserError>) -> Result<(Select, Option<T>), String> {
    let tokens = fold_nested(context.tokens);
    let is_value = selects_value(&tokens);
    let (columns, source, condition) = whole(tokens, |parser| {
        parser.expect_keyword_is(Keyword::SELECT)?;
        if is_value {
            parser.expect_keyword_is(Keyword::VALUE)?;
        }
        let mut columns = vec![column(parser)?];
        while parser.consume_token(&Token::Comma) {
            columns.push(column(parser)?);
        }
        let source = parser.parse_keyword(Keyword::FROM).then(|| from(parser)).transpose()?;
        let condition = parser.parse_keyword(Keyword::WHERE).then(|| parser.parse_expr()).transpose()?;
        let _ = parser.consume_token(&Token::SemiColon);
        Ok((columns, source, condition))
    })?;
    let projection = match &columns[..] {
        [Some((_, value))] if is_value => Projection::Value(convert(value, context)?),
        _ if is_value => return Err("SELECT VALUE takes one expression: put several into an array".into()),
        [None] => Projection::Unchanged,
        _ => Projection::Columns(columns.into_iter().map(|column| name(column, context)).collect::<Result<_, _>>()?),
    };
    let condition = condition.map(|condition| convert(&condition, context)).transpose()?;
    Ok((Select { projection, condition }, source))
}

fn nested_select(span: Span, outer: Context) -> Result<Expr, String> {
    if outer.select_depth == SELECT_DEPTH_MAX {
        return Err(format!("SELECTs nest deeper than {SELECT_DEPTH_MAX} levels"));
    }
    let [start, end] = [span.start, span.end].map(|at| outer.tokens.partition_point(|token| token.span.start < at));
    let context = Context { tokens: &outer.tokens[start..end], select_depth: outer.select_depth + 1, ..outer };
    let (select, source) = select(context, |parser| parser.parse_expr())?;
    match source.map(|source| convert(&source, context)).transpose()? {
        None | Some(Expr::Literal(_)) => {
            Err("a nested SELECT needs FROM with an array or an object, without quotes".into())
        }
        Some(source) => Ok(Expr::Select(Box::new(select), Box::new(source))),
    }
}

fn is_nested_select(source: &ast::Expr) -> bool {
    let ast::Expr::Value(value) = source else { return false };
    matches!(&value.value, ast::Value::Placeholder(text) if text == NESTED)
}

fn name(column: Option<(Vec<String>, ast::Expr)>, context: Context) -> Result<Column, String> {
    let Some((alias, source)) = column else { return Ok(Column::All) };
    let path = match &source {
        _ if !alias.is_empty() => alias,
        ast::Expr::Identifier(field) => vec![field.value.clone()],
        ast::Expr::CompoundIdentifier(path) => Vec::from_iter(path.last().map(|field| field.value.clone())),
        ast::Expr::BinaryOp { op: BinaryOperator::Minus, .. } => {
            return Err(format!("`{source}` needs a name: add AS NAME, or put a field with `-` in backquotes"));
        }
        _ => return Err(format!("`{source}` needs a name: add AS NAME")),
    };
    Ok(Column::Named(path, convert(&source, context)?))
}

fn tokenize(sql: &str) -> Result<Vec<TokenWithSpan>, String> {
    if sql.len() > SQL_BYTES_MAX {
        return Err(format!("the SQL has {} bytes; the limit is {SQL_BYTES_MAX}", sql.len()));
    }
    Tokenizer::new(&Iot, sql).tokenize_with_location().map_err(|why| format!("invalid SQL: {why}"))
}

fn whole<T>(
    tokens: Vec<TokenWithSpan>,
    parse: impl FnOnce(&mut Parser) -> Result<T, ParserError>,
) -> Result<T, String> {
    let mut parser = Parser::new(&Iot).with_recursion_limit(NESTING_MAX).with_tokens_with_locations(tokens);
    let parsed = parse(&mut parser).and_then(|parsed| {
        let next = parser.peek_token();
        if next.token == Token::EOF { Ok(parsed) } else { parser.expected("the end", next) }
    });
    parsed.map_err(|error| match error {
        ParserError::RecursionLimitExceeded => format!("the SQL nests deeper than {NESTING_MAX} levels"),
        ParserError::TokenizerError(why) | ParserError::ParserError(why) => format!("invalid SQL: {why}"),
    })
}

/// `None` for `*`; otherwise the alias, which may be empty, and the expression.
fn column(parser: &mut Parser) -> Result<Option<(Vec<String>, ast::Expr)>, ParserError> {
    if parser.consume_token(&Token::Mul) {
        return Ok(None);
    }
    let (expr, mut alias) = (parser.parse_expr()?, Vec::new());
    while if alias.is_empty() { parser.parse_keyword(Keyword::AS) } else { parser.consume_token(&Token::Period) } {
        if alias.len() == NESTING_MAX {
            return Err(ParserError::RecursionLimitExceeded);
        }
        alias.push(parser.parse_identifier()?.value);
    }
    Ok(Some((alias, expr)))
}

fn topic_filter(parser: &mut Parser) -> Result<String, ParserError> {
    let next = parser.next_token();
    match &next.token {
        Token::SingleQuotedString(filter) | Token::DoubleQuotedString(filter) => Ok(filter.clone()),
        _ => parser.expected("a topic filter in single quotes", next),
    }
}

fn unsupported(what: impl std::fmt::Display) -> String {
    format!("`{what}` is not supported in a rule")
}

fn convert(source: &ast::Expr, context: Context) -> Result<Expr, String> {
    if context.depth > DEPTH_MAX {
        return Err(format!("an expression chains more than {DEPTH_MAX} operators"));
    }
    let context = Context { depth: context.depth + 1, ..context };
    let inner = |source: &ast::Expr| convert(source, context);
    let boxed = |source: &ast::Expr| inner(source).map(Box::new);
    let field = |name: &ast::Ident| Expr::Literal(name.value.as_str().into());
    Ok(match source {
        ast::Expr::Nested(nested) => inner(nested)?,
        ast::Expr::Value(value) if is_nested_select(source) => nested_select(value.span, context)?,
        ast::Expr::Value(value) => Expr::Literal(literal(&value.value)?),
        ast::Expr::Identifier(name) => Expr::Path(Box::new(Expr::Payload), vec![field(name)]),
        ast::Expr::CompoundIdentifier(path) => Expr::Path(Box::new(Expr::Payload), path.iter().map(field).collect()),
        ast::Expr::CompoundFieldAccess { root, access_chain } => {
            let step = |step: &AccessExpr| match step {
                AccessExpr::Dot(ast::Expr::Identifier(name)) => Ok(field(name)),
                AccessExpr::Subscript(Subscript::Index { index }) => inner(index),
                _ => Err(unsupported(source)),
            };
            Expr::Path(boxed(root)?, access_chain.iter().map(step).collect::<Result<_, _>>()?)
        }
        ast::Expr::Array(array) => Expr::Array(array.elem.iter().map(inner).collect::<Result<_, _>>()?),
        ast::Expr::Dictionary(members) => {
            let members = members.iter().map(|member| Ok((member.key.value.clone(), inner(&member.value)?)));
            Expr::Object(members.collect::<Result<_, String>>()?)
        }
        ast::Expr::UnaryOp { op: UnaryOperator::Not, expr } => Expr::Not(boxed(expr)?),
        ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
            Expr::Binary(Box::new(Expr::Literal(0.into())), Operator::Arithmetic(Arithmetic::Subtract), boxed(expr)?)
        }
        ast::Expr::BinaryOp { left, op, right } => Expr::Binary(boxed(left)?, operator(op)?, boxed(right)?),
        ast::Expr::In { expr, target: ast::InTarget::List(list), negated, global: false } => {
            let list = match &list[..] {
                [select] if is_nested_select(select) => inner(select)?,
                _ => Expr::Array(list.iter().map(inner).collect::<Result<_, _>>()?),
            };
            let found = Expr::Binary(boxed(expr)?, Operator::In, Box::new(list));
            if *negated { Expr::Not(Box::new(found)) } else { found }
        }
        ast::Expr::Cast { expr, data_type, format: None, .. } => Expr::Cast(boxed(expr)?, cast_type(data_type)?),
        ast::Expr::Case { operand, conditions, else_result, .. } => {
            let arms = conditions.iter().map(|arm| Ok((inner(&arm.condition)?, inner(&arm.result)?)));
            Expr::Case {
                operand: operand.as_deref().map_or_else(|| Ok(Box::new(Expr::Literal(true.into()))), boxed)?,
                arms: arms.collect::<Result<_, String>>()?,
                otherwise: else_result.as_deref().map(boxed).transpose()?,
            }
        }
        ast::Expr::IsNull(_) | ast::Expr::IsNotNull(_) => {
            return Err(format!("{}: use isNull(…), or isUndefined(…) for a missing field", unsupported(source)));
        }
        ast::Expr::Function(function) => call(function, context)?,
        _ => return Err(unsupported(source)),
    })
}

fn call(function: &ast::Function, context: Context) -> Result<Expr, String> {
    let FunctionArguments::List(list) = &function.args else { return Err(unsupported(function)) };
    // DISTINCT, FILTER, OVER and the like would show in its text.
    let plain = Vec::from_iter(list.args.iter().map(ToString::to_string)).join(", ");
    if function.to_string() != format!("{}({plain})", function.name) {
        return Err(unsupported(function));
    }
    let argument = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => convert(expr, context),
        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => Ok(Expr::Payload),
        _ => Err(unsupported(argument)),
    };
    functions::bind(&function.name.to_string(), list.args.iter().map(argument).collect::<Result<_, _>>()?)
}

fn literal(value: &ast::Value) -> Result<Value, String> {
    Ok(match value {
        ast::Value::Number(digits, _) => super::expr::parse_number(digits).ok_or_else(|| unsupported(value))?.into(),
        ast::Value::SingleQuotedString(text) | ast::Value::DoubleQuotedString(text) => text.as_str().into(),
        ast::Value::Boolean(truth) => (*truth).into(),
        ast::Value::Null => Value::Null,
        _ => return Err(unsupported(value)),
    })
}

fn operator(operator: &BinaryOperator) -> Result<Operator, String> {
    Ok(match operator {
        BinaryOperator::And => Operator::And,
        BinaryOperator::Or => Operator::Or,
        BinaryOperator::Eq => Operator::Equal,
        BinaryOperator::NotEq => Operator::NotEqual,
        BinaryOperator::Lt => Operator::Compare(std::cmp::Ordering::is_lt),
        BinaryOperator::LtEq => Operator::Compare(std::cmp::Ordering::is_le),
        BinaryOperator::Gt => Operator::Compare(std::cmp::Ordering::is_gt),
        BinaryOperator::GtEq => Operator::Compare(std::cmp::Ordering::is_ge),
        BinaryOperator::Plus => Operator::Arithmetic(Arithmetic::Add),
        BinaryOperator::Minus => Operator::Arithmetic(Arithmetic::Subtract),
        BinaryOperator::Multiply => Operator::Arithmetic(Arithmetic::Multiply),
        BinaryOperator::Divide => Operator::Arithmetic(Arithmetic::Divide),
        BinaryOperator::Modulo => Operator::Arithmetic(Arithmetic::Remainder),
        _ => return Err(unsupported(operator)),
    })
}

fn cast_type(name: &ast::DataType) -> Result<Type, String> {
    Ok(match name.to_string().to_lowercase().as_str() {
        "string" | "text" | "varchar" | "nvarchar" | "ntext" => Type::String,
        "int" | "integer" => Type::Int,
        "decimal" | "double" | "float" => Type::Decimal,
        "boolean" | "bool" => Type::Boolean,
        _ => return Err(unsupported(name)),
    })
}
