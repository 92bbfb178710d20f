//! The parser: builds the syntax tree from tokens, handling precedence, calls, field selection and literals.

mod macros;

use std::sync::Arc;

use crate::error::SourceError;
use crate::lexer::{LexToken, TokenKind, tokenize};
use crate::limits::{DEPTH_MAX, SOURCE_BYTES_MAX};
use crate::syntax::{AstNode, CallExpr, Expression, ListElement, MapEntry, MessageField};
use crate::value::Value;

pub(crate) fn parse(source: &str) -> Result<AstNode, SourceError> {
    if source.len() > SOURCE_BYTES_MAX {
        let (len, len_max) = (source.len(), SOURCE_BYTES_MAX);
        let message =
            format!("expression code point size exceeds limit: size: {len}, limit {len_max}");
        return Err(SourceError::new(0, message));
    }
    let mut parser = ExprParser { tokens: tokenize(source)?, next: 0, depth: 0 };
    let node = parser.parse_expression()?;
    match parser.peek() {
        TokenKind::End => Ok(node),
        _ => Err(parser.unexpected_token_error("<EOF>")),
    }
}

/// CEL's reserved words.
pub(crate) const RESERVED_WORDS: &[&str] = &[
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// The binary operators that are functions, with their precedence. `||` has precedence 1 and `&&` has 2.
const OPERATORS: &[(&str, &str, u8)] = &[
    ("<", "_<_", 3),
    ("<=", "_<=_", 3),
    (">", "_>_", 3),
    (">=", "_>=_", 3),
    ("==", "_==_", 3),
    ("!=", "_!=_", 3),
    ("in", "@in", 3),
    ("+", "_+_", 4),
    ("-", "_-_", 4),
    ("*", "_*_", 5),
    ("/", "_/_", 5),
    ("%", "_%_", 5),
];

struct ExprParser {
    /// The last token is always `TokenKind::End`.
    tokens: Vec<LexToken>,
    next: usize,
    depth: u32,
}

fn recursion_limit_error(offset: usize) -> SourceError {
    SourceError::new(offset, format!("expression recursion limit exceeded: {DEPTH_MAX}"))
}

fn new_node(offset: usize, depth: u32, expression: Expression) -> Result<AstNode, SourceError> {
    if depth > DEPTH_MAX {
        Err(recursion_limit_error(offset))
    } else {
        Ok(AstNode { offset, depth, expression })
    }
}

/// The depth of a node with these children.
fn parent_depth<'n>(nodes: impl Iterator<Item = &'n AstNode>) -> u32 {
    1 + nodes.map(|it| it.depth).max().unwrap_or(0)
}

impl ExprParser {
    fn peek(&self) -> &TokenKind {
        &self.tokens[self.next].kind
    }

    fn offset(&self) -> usize {
        self.tokens[self.next].offset
    }

    fn advance(&mut self) {
        if self.next + 1 < self.tokens.len() {
            self.next += 1;
        }
    }

    fn is_next(&self, symbol: &str) -> bool {
        matches!(self.peek(), TokenKind::Symbol(it) if *it == symbol)
    }

    /// Consumes the symbol if it is the next token.
    fn eat(&mut self, symbol: &str) -> bool {
        let found = self.is_next(symbol);
        if found {
            self.advance();
        }
        found
    }

    fn expect_symbol(&mut self, symbol: &str) -> Result<(), SourceError> {
        if self.eat(symbol) {
            Ok(())
        } else {
            Err(self.unexpected_token_error(&format!("'{symbol}'")))
        }
    }

    fn unexpected_token_error(&self, expected: &str) -> SourceError {
        let found = match self.peek() {
            TokenKind::End => "<EOF>".to_owned(),
            TokenKind::Int(it)
            | TokenKind::Uint(it)
            | TokenKind::Double(it)
            | TokenKind::Identifier(it) => it.clone(),
            TokenKind::String(it) => format!("\"{it}\""),
            TokenKind::Bytes(_) => "bytes".to_owned(),
            TokenKind::Symbol(it) => (*it).to_owned(),
        };
        let message = format!("Syntax error: mismatched input '{found}' expecting {expected}");
        SourceError::new(self.offset(), message)
    }

    fn parse_expression(&mut self) -> Result<AstNode, SourceError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(recursion_limit_error(self.offset()));
        }
        let condition = self.parse_binary(1)?;
        let offset = self.offset();
        let result = if self.eat("?") {
            let if_true = self.parse_binary(1)?;
            self.expect_symbol(":")?;
            let if_false = self.parse_expression()?;
            let depth = parent_depth([&condition, &if_true, &if_false].into_iter());
            new_node(
                offset,
                depth,
                Expression::Conditional(Box::new([condition, if_true, if_false])),
            )?
        } else {
            condition
        };
        self.depth -= 1;
        Ok(result)
    }

    /// Parses left-associative binary operators with at least this precedence.
    fn parse_binary(&mut self, precedence_min: u8) -> Result<AstNode, SourceError> {
        let mut left = self.parse_unary()?;
        loop {
            let symbol = match self.peek() {
                TokenKind::Symbol(it) => *it,
                TokenKind::Identifier(it) if it == "in" => "in",
                _ => return Ok(left),
            };
            let offset = self.offset();
            let (name, precedence) = match symbol {
                "||" => ("||", 1),
                "&&" => ("&&", 2),
                _ => match OPERATORS.iter().find(|it| it.0 == symbol) {
                    Some((_, name, precedence)) => (*name, *precedence),
                    None => return Ok(left),
                },
            };
            if precedence < precedence_min {
                return Ok(left);
            }
            self.advance();
            let right = self.parse_binary(precedence + 1)?;
            left = match precedence {
                1 | 2 => logical_node(offset, precedence == 1, left, right)?,
                _ => function_call(offset, name, vec![left, right])?,
            };
        }
    }

    fn parse_unary(&mut self) -> Result<AstNode, SourceError> {
        let offset = self.offset();
        let (symbol, name) = match self.peek() {
            TokenKind::Symbol("!") => ("!", "!_"),
            TokenKind::Symbol("-") => ("-", "-_"),
            _ => return self.parse_member(),
        };
        let mut count = 0;
        while self.is_next(symbol) {
            if symbol == "-" && self.is_number(self.next + 1) {
                break; // The sign belongs to the literal.
            }
            self.advance();
            count += 1;
        }
        let operand = self.parse_member()?;
        if count % 2 == 0 { Ok(operand) } else { function_call(offset, name, vec![operand]) }
    }

    fn is_number(&self, index: usize) -> bool {
        let kind = self.tokens.get(index).map(|it| &it.kind);
        matches!(kind, Some(TokenKind::Int(_) | TokenKind::Double(_)))
    }

    /// Parses a primary expression followed by any number of calls, selections and indexes.
    fn parse_member(&mut self) -> Result<AstNode, SourceError> {
        let mut node = self.parse_primary()?;
        loop {
            let offset = self.offset();
            if self.eat(".") {
                let is_optional = self.eat("?");
                let name = self.parse_name()?;
                let call_offset = self.offset();
                if !is_optional && self.eat("(") {
                    let arguments = self.parse_expressions(")")?;
                    node = macros::expand_call(call_offset, Some(node), name, arguments)?;
                } else if !is_optional && self.is_next("{") && dotted_name(&node).is_some() {
                    let root = dotted_name(&node).unwrap_or_default();
                    node = self.parse_message(format!("{root}.{name}"))?;
                } else {
                    let depth = node.depth + 1;
                    let operand = Box::new(node);
                    let select = Expression::Select { operand, field: name, is_optional };
                    node = self::new_node(offset, depth, select)?;
                }
            } else if self.eat("[") {
                let name = if self.eat("?") { "_[?_]" } else { "_[_]" };
                let index = self.parse_expression()?;
                self.expect_symbol("]")?;
                node = function_call(offset, name, vec![node, index])?;
            } else {
                return Ok(node);
            }
        }
    }

    /// Parses a field or method name. Reserved words are allowed, but keywords are not.
    fn parse_name(&mut self) -> Result<String, SourceError> {
        match self.peek() {
            TokenKind::Identifier(it)
                if !["in", "true", "false", "null"].contains(&it.as_str()) =>
            {
                let name = it.clone();
                self.advance();
                Ok(name)
            }
            _ => Err(self.unexpected_token_error("IDENTIFIER")),
        }
    }

    fn parse_primary(&mut self) -> Result<AstNode, SourceError> {
        let offset = self.offset();
        if self.eat("(") {
            let inner = self.parse_expression()?;
            self.expect_symbol(")")?;
            return Ok(inner);
        }
        if self.eat("[") {
            return self.parse_list(offset);
        }
        if self.eat("{") {
            return self.parse_map(offset);
        }
        if let Some(value) = self.parse_literal()? {
            return new_node(offset, 1, Expression::Literal(value));
        }
        self.eat("."); // A leading dot selects the root scope, where all variables are declared anyway.
        let name = self.parse_name()?;
        if RESERVED_WORDS.contains(&name.as_str()) {
            return Err(SourceError::new(offset, format!("reserved identifier: {name}")));
        }
        let call_offset = self.offset();
        if self.eat("(") {
            let arguments = self.parse_expressions(")")?;
            return macros::expand_call(call_offset, None, name, arguments);
        }
        if self.is_next("{") {
            return self.parse_message(name);
        }
        new_node(offset, 1, Expression::Identifier(Arc::from(name)))
    }

    fn parse_literal(&mut self) -> Result<Option<Value<'static>>, SourceError> {
        let offset = self.offset();
        let is_negative = self.is_next("-") && self.is_number(self.next + 1);
        if is_negative {
            self.advance();
        }
        let sign = if is_negative { "-" } else { "" };
        let value = match self.peek() {
            TokenKind::Int(digits) => {
                let value = parse_integer(sign, digits).and_then(|it| i64::try_from(it).ok());
                Value::Int(value.ok_or_else(|| SourceError::new(offset, "invalid int literal"))?)
            }
            TokenKind::Uint(digits) => {
                let value = parse_integer("", digits).and_then(|it| u64::try_from(it).ok());
                Value::Uint(value.ok_or_else(|| SourceError::new(offset, "invalid uint literal"))?)
            }
            TokenKind::Double(digits) => {
                let value: Option<f64> = format!("{sign}{digits}").parse().ok();
                let value = value.filter(|it| it.is_finite());
                Value::Double(
                    value.ok_or_else(|| SourceError::new(offset, "invalid double literal"))?,
                )
            }
            TokenKind::String(it) => Value::text(it.as_str()),
            TokenKind::Bytes(it) => Value::Bytes(Arc::from(it.as_slice())),
            TokenKind::Identifier(it) if it == "true" => Value::Bool(true),
            TokenKind::Identifier(it) if it == "false" => Value::Bool(false),
            TokenKind::Identifier(it) if it == "null" => Value::Null,
            _ => return Ok(None),
        };
        self.advance();
        Ok(Some(value))
    }

    /// Parses comma-separated expressions up to the closing symbol, allowing a trailing comma.
    fn parse_expressions(&mut self, close: &str) -> Result<Vec<AstNode>, SourceError> {
        let mut nodes = Vec::new();
        while !self.eat(close) {
            nodes.push(self.parse_expression()?);
            if !self.eat(",") {
                self.expect_symbol(close)?;
                break;
            }
        }
        Ok(nodes)
    }

    fn parse_list(&mut self, offset: usize) -> Result<AstNode, SourceError> {
        let mut elements = Vec::new();
        // The grammar allows a trailing comma even in an empty list.
        if self.eat(",") {
            self.expect_symbol("]")?;
            return new_node(offset, parent_depth(std::iter::empty()), Expression::List(elements));
        }
        while !self.eat("]") {
            let is_optional = self.eat("?");
            elements.push(ListElement { is_optional, value: self.parse_expression()? });
            if !self.eat(",") {
                self.expect_symbol("]")?;
                break;
            }
        }
        let depth = parent_depth(elements.iter().map(|it| &it.value));
        new_node(offset, depth, Expression::List(elements))
    }

    fn parse_map(&mut self, offset: usize) -> Result<AstNode, SourceError> {
        let mut entries = Vec::new();
        if self.eat(",") {
            self.expect_symbol("}")?;
            return new_node(offset, parent_depth(std::iter::empty()), Expression::Map(entries));
        }
        while !self.eat("}") {
            let is_optional = self.eat("?");
            let key = self.parse_expression()?;
            self.expect_symbol(":")?;
            entries.push(MapEntry { is_optional, key, value: self.parse_expression()? });
            if !self.eat(",") {
                self.expect_symbol("}")?;
                break;
            }
        }
        let depth = parent_depth(entries.iter().flat_map(|it| [&it.key, &it.value]));
        new_node(offset, depth, Expression::Map(entries))
    }

    fn parse_message(&mut self, name: String) -> Result<AstNode, SourceError> {
        let offset = self.offset();
        self.expect_symbol("{")?;
        let mut fields = Vec::new();
        while !self.eat("}") {
            let is_optional = self.eat("?");
            let name = self.parse_name()?;
            self.expect_symbol(":")?;
            fields.push(MessageField { is_optional, name, value: self.parse_expression()? });
            if !self.eat(",") {
                self.expect_symbol("}")?;
                break;
            }
        }
        let depth = parent_depth(fields.iter().map(|it| &it.value));
        new_node(offset, depth, Expression::Message { name, fields })
    }
}

fn parse_integer(sign: &str, digits: &str) -> Option<i128> {
    let hexadecimal = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X"));
    let (digits, radix) = hexadecimal.map_or((digits, 10), |it| (it, 16));
    i128::from_str_radix(&format!("{sign}{digits}"), radix).ok()
}

fn function_call(
    offset: usize,
    name: &str,
    arguments: Vec<AstNode>,
) -> Result<AstNode, SourceError> {
    let depth = parent_depth(arguments.iter());
    let call =
        CallExpr { name: name.to_owned(), arguments, is_method: false, overloads: Vec::new() };
    new_node(offset, depth, Expression::Call(call))
}

/// Builds an `&&` or `||` node. A long chain becomes one node instead of a deep tree.
fn logical_node(
    offset: usize,
    is_or: bool,
    left: AstNode,
    right: AstNode,
) -> Result<AstNode, SourceError> {
    let depth = 1 + right.depth;
    let (mut terms, node_offset, depth) = match (left.expression, is_or) {
        (Expression::Or(terms), true) | (Expression::And(terms), false) => {
            (terms, left.offset, depth.max(left.depth))
        }
        (expression, _) => {
            let depth = depth.max(left.depth + 1);
            (vec![AstNode { offset: left.offset, depth: left.depth, expression }], offset, depth)
        }
    };
    terms.push(right);
    new_node(node_offset, depth, if is_or { Expression::Or(terms) } else { Expression::And(terms) })
}

/// The dotted name `a.b.c`, if the node consists only of identifiers.
pub(crate) fn dotted_name(node: &AstNode) -> Option<String> {
    match &node.expression {
        Expression::Identifier(name) => Some(name.to_string()),
        Expression::Select { operand, field, is_optional: false } => {
            dotted_name(operand).map(|it| format!("{it}.{field}"))
        }
        _ => None,
    }
}
