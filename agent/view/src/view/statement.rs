//! Splits SQL into statements, and replaces named parameters with the database's placeholders.

use super::parameter::Parameter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Postgres,
    Sqlite,
}

/// A statement with numbered placeholders. Each use of a parameter has its own, so that PostgreSQL infers each type
/// separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) sql: String,
    pub(super) parameters: Vec<Parameter>,
}

/// Compiles the statements in `sql`. The error describes the first problem.
pub(super) fn compile(sql: &str, dialect: Dialect) -> Result<Vec<Statement>, String> {
    let mut statements = Vec::new();
    for tokens in tokenize(sql, dialect)?.split(|token| *token == Token::Other(";")) {
        let mut statement = Statement::default();
        match first_word(tokens)? {
            None => continue,
            Some(word) if word.eq_ignore_ascii_case("end") => return Err(transaction_control(word)),
            Some(_) => {}
        }
        for token in tokens {
            match token {
                Token::Parameter(path, _) => {
                    statement.parameters.push(Parameter::parse(path)?);
                    let sign = if dialect == Dialect::Postgres { '$' } else { '?' };
                    statement.sql += &format!("{sign}{}", statement.parameters.len());
                }
                Token::Placeholder(sign) => {
                    return Err(format!("{sign} begins a placeholder; use a named parameter such as :key"));
                }
                Token::Blank(text) | Token::Other(text) => statement.sql += text,
            }
        }
        statements.push(statement);
    }
    Ok(statements)
}

/// Checks that a schema leaves the transaction that runs it open.
pub(super) fn check_schema(sql: &str, dialect: Dialect) -> Result<(), String> {
    tokenize(sql, dialect)?
        .split(|token| *token == Token::Other(";"))
        .try_for_each(|tokens| first_word(tokens).map(drop))
}

/// Splits `sql` into names, strings and signs, with a space for each blank or comment. Returns `None` if it is invalid.
pub(super) fn lexemes(sql: &str, dialect: Dialect) -> Option<Vec<&str>> {
    let texts = tokenize(sql, dialect).ok()?.into_iter().map(|token| match token {
        // PostgreSQL joins two strings only across a line break.
        Token::Blank(text) => {
            if text.contains('\n') {
                "\n"
            } else {
                " "
            }
        }
        Token::Parameter(_, text) | Token::Placeholder(text) | Token::Other(text) => text,
    });
    Some(texts.collect())
}

/// Returns the first word of a statement, or `None` if it is empty. Fails if it begins or ends a transaction. `END`
/// passes, because it also closes the body of a trigger.
fn first_word<'a>(tokens: &[Token<'a>]) -> Result<Option<&'a str>, String> {
    let word = tokens.iter().find_map(|token| match token {
        Token::Blank(_) => None,
        Token::Other(text) => Some(*text),
        Token::Parameter(..) | Token::Placeholder(_) => Some(""),
    });
    let is_control = |word: &&str| {
        ["begin", "start", "commit", "rollback", "abort"].iter().any(|control| word.eq_ignore_ascii_case(control))
    };
    word.filter(is_control).map_or(Ok(word), |word| Err(transaction_control(word)))
}

fn transaction_control(word: &str) -> String {
    format!("{word} is not allowed, because the view begins and commits its transactions")
}

#[derive(Debug, PartialEq, Eq)]
enum Token<'a> {
    /// White space or a comment.
    Blank(&'a str),
    /// A named parameter, split at its dots, and its text.
    Parameter(Vec<String>, &'a str),
    /// The first character of one of the database's own placeholders.
    Placeholder(&'a str),
    Other(&'a str),
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the length of the longest prefix of `text` whose characters satisfy `matches`.
fn span(text: &str, matches: impl Fn(char) -> bool) -> usize {
    text.find(|c| !matches(c)).unwrap_or(text.len())
}

fn tokenize(sql: &str, dialect: Dialect) -> Result<Vec<Token<'_>>, String> {
    let is_postgres = dialect == Dialect::Postgres;
    let (mut tokens, mut rest) = (Vec::new(), sql);
    // The number of open square brackets. Within them, PostgreSQL writes a slice as `[from:to]`.
    let mut brackets = 0_usize;
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        let unclosed = |what: &str| format!("{what} is not closed");
        let follows_operand = || sql[..sql.len() - rest.len()].ends_with(|c| is_word(c) || c == ')' || c == ']');
        let other = |len: usize| (Token::Other(&rest[..len]), len);
        let blank = |len: usize| (Token::Blank(&rest[..len]), len);
        let (token, len) = match first {
            _ if first.is_whitespace() => blank(span(rest, char::is_whitespace)),
            '-' if after.starts_with('-') => blank(span(rest, |c| c != '\n')),
            '/' if after.starts_with('*') => {
                blank(comment_len(rest, is_postgres).ok_or_else(|| unclosed("a comment"))?)
            }
            'e' | 'E' if is_postgres && after.starts_with('\'') => {
                other(1 + escape_string_len(after).ok_or_else(|| unclosed("a string"))?)
            }
            // A doubled quote reads as two adjacent strings, which gives the same result.
            '\'' | '"' => other(2 + after.find(first).ok_or_else(|| unclosed("a quote"))?),
            '`' if !is_postgres => other(2 + after.find('`').ok_or_else(|| unclosed("a quote"))?),
            '[' if !is_postgres => other(2 + after.find(']').ok_or_else(|| unclosed("a bracket"))?),
            '$' if is_postgres && after[span(after, is_word)..].starts_with('$') => {
                let (tag, body) = rest.split_at(span(after, is_word) + 2);
                other(2 * tag.len() + body.find(tag).ok_or_else(|| unclosed("a dollar quote"))?)
            }
            '$' => (Token::Placeholder(&rest[..1]), 1),
            '?' | '@' if !is_postgres => (Token::Placeholder(&rest[..1]), 1),
            ':' if after.starts_with(':') => other(2),
            ':' if after.starts_with(|c: char| c.is_alphabetic() || c == '_')
                && !(brackets > 0 && follows_operand()) =>
            {
                let (path, len) = parameter_path(after).ok_or_else(|| unclosed("a quote"))?;
                (Token::Parameter(path, &rest[..=len]), 1 + len)
            }
            _ if is_word(first) => other(span(rest, |c| is_word(c) || c == '$')),
            _ => other(first.len_utf8()),
        };
        match token {
            Token::Other("[") => brackets += 1,
            Token::Other("]") => brackets = brackets.saturating_sub(1),
            _ => {}
        }
        tokens.push(token);
        rest = &rest[len..];
    }
    Ok(tokens)
}

/// Returns the length of the block comment at the start of `text`.
fn comment_len(text: &str, can_nest: bool) -> Option<usize> {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        match text.as_bytes().get(at..at + 2)? {
            b"*/" => (depth, at) = (depth - 1, at + 2),
            b"/*" if can_nest => (depth, at) = (depth + 1, at + 2),
            _ => at += 1,
        }
    }
    Some(at)
}

/// Returns the length of the string at the start of `text`, in which a backslash escapes the next character.
fn escape_string_len(text: &str) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.as_bytes().get(at..)? {
            [b'\\', ..] | [b'\'', b'\'', ..] => at += 2,
            [b'\'', ..] => return Some(at + 1),
            _ => at += 1,
        }
    }
}

/// Parses a name such as `value.items.0` or `header."content-type"`. Returns its parts and its length.
fn parameter_path(text: &str) -> Option<(Vec<String>, usize)> {
    let mut at = span(text, is_word);
    let mut path = vec![text[..at].to_owned()];
    while let Some(rest) = text[at..].strip_prefix('.') {
        let (part, len) = match rest.strip_prefix('"') {
            Some(inside) => inside.split_once('"').map(|(part, _)| (part, part.len() + 2))?,
            None => (&rest[..span(rest, is_word)], span(rest, is_word)),
        };
        if len == 0 {
            break;
        }
        path.push(part.into());
        at += 1 + len;
    }
    Some((path, at))
}
