//! Java's character classes: brackets, shorthands such as `\d`, and properties such as `\p{Alpha}`.

use super::parse::{Escape, Flags, Parser, is_space};
use super::{Error, refuse};

/// They are ASCII in Java, as the regex crate's `[[:alpha:]]` is.
const POSIX: [&str; 13] = [
    "Lower", "Upper", "ASCII", "Alpha", "Digit", "Alnum", "Punct", "Graph", "Print", "Blank", "Cntrl", "XDigit",
    "Space",
];

impl Parser {
    /// Reads what follows a `[`.
    pub fn class(&mut self) -> Result<String, Error> {
        let negation = if self.eat("^") { "^" } else { "" };
        let mut operands = vec![self.operand(true)?];
        while self.eat("&&") {
            operands.push(self.operand(false)?);
        }
        self.take()?;
        Ok(format!("[{negation}{}]", operands.join("&&")))
    }

    /// A union, up to `&&` or `]`.
    fn operand(&mut self, is_first: bool) -> Result<String, Error> {
        let (mut items, mut has_brackets) = (Vec::new(), false);
        loop {
            let is_intersection = self.peek(0) == Some('&') && self.peek(1) == Some('&');
            // A `]` at the very start is a character.
            if is_intersection || self.peek(0) == Some(']') && !(is_first && items.is_empty()) {
                break;
            }
            if self.peek(0) == Some('[') && self.peek(1) == Some(':') {
                return refuse(
                    r"Java reads [:name:] as single characters: for a POSIX class, write \p{Alpha} or the like",
                );
            } else if self.peek(0) == Some('&') && !is_first {
                return refuse(r"after &&, write \& for the character");
            } else if self.eat("[") {
                has_brackets = true;
                items.push(self.nested(Parser::class)?);
            } else {
                items.push(self.item()?);
            }
        }
        // Java's releases disagree about other operands.
        if items.is_empty() || !is_first && has_brackets && items.len() > 1 {
            return refuse("&& needs characters before it, and after it either characters or one [class]");
        }
        Ok(format!("[{}]", items.concat()))
    }

    fn item(&mut self) -> Result<String, Error> {
        // Before a hyphen, Java takes `\v` for one character.
        if self.eat(r"\v-") {
            return refuse(r"\v before a hyphen is not supported");
        }
        let low = match self.member()? {
            Escape::Class(class) => return Ok(class),
            Escape::Literal(low) => low,
        };
        if matches!(self.peek(1), Some('[' | ']')) || !self.eat("-") {
            return Ok(range(low, low, self.flags));
        }
        match self.member()? {
            Escape::Literal(high) if low <= high => Ok(range(low, high, self.flags)),
            _ => refuse(format!("the range from {low:?} must end with a later character")),
        }
    }

    fn member(&mut self) -> Result<Escape, Error> {
        match self.peek(0) {
            Some(next) if self.flags.has_comments && (is_space(next) || next == '#') => {
                refuse("with (?x), a blank or # in a class needs a backslash")
            }
            Some('-') if self.peek(1) == Some('-') => {
                refuse(r"-- is no operator in Java: write &&[^…], or \- for the character")
            }
            Some('~') if self.peek(1) == Some('~') => refuse("~~ is no operator in Java"),
            _ if self.eat("\\") => self.escape(),
            _ => self.take().map(Escape::Literal),
        }
    }

    /// Reads what follows `\p` or `\P`.
    pub fn property(&mut self, is_negated: bool) -> Result<String, Error> {
        let has_braces = self.eat("{");
        let name = self.take_while(if has_braces { usize::MAX } else { 1 }, |next| {
            next.is_ascii_alphanumeric() || "_=".contains(next)
        });
        if name.is_empty() || has_braces && !self.eat("}") {
            return refuse(r"\p must be followed by {name}");
        }
        let value = |keys: &[&str]| keys.iter().find_map(|key| name.strip_prefix(key));
        let category = value(&["Is", "gc=", "general_category="]).unwrap_or(&name);
        let class = if self.flags.ignores_case && ["Lower", "Upper", "Lu", "Ll", "Lt"].contains(&category) {
            return refuse(format!("\\p{{{name}}} with (?i) is not supported"));
        } else if POSIX.contains(&&*name) {
            format!("[:{}:]", name.to_lowercase())
        } else if matches!(category.as_bytes(), [b'A'..=b'Z'] | [b'A'..=b'Z', b'a'..=b'z']) && category != "Yi" {
            format!(r"\p{{gc={category}}}")
        } else if name == "IsAlphabetic" {
            r"\p{Alphabetic}".into()
        } else if let Some(script) = value(&["Is", "sc=", "script="]) {
            format!(r"\p{{sc={script}}}")
        } else if value(&["In", "java"]).is_some() || name.contains('=') || name == "LC" {
            return refuse(format!("\\p{{{name}}} is not supported"));
        } else {
            return Err(Error::RustOnly);
        };
        let class = format!("[{}{class}]", if is_negated { "^" } else { "" });
        regex::Regex::new(&class).map_or_else(|_| refuse(format!("\\p{{{name}}} is not supported")), |_| Ok(class))
    }
}

/// The class that a backslash and this letter stand for.
pub fn shorthand(letter: char) -> Option<String> {
    let members = match letter.to_ascii_lowercase() {
        'd' => "0-9",
        'w' => "0-9A-Za-z_",
        's' => r"\x20\t-\r",
        'h' => r"\x20\t\xa0\x{1680}\x{180e}\x{2000}-\x{200a}\x{202f}\x{205f}\x{3000}",
        'v' => r"\n-\r\x85\x{2028}\x{2029}",
        _ => return None,
    };
    Some(format!("[{}{members}]", if letter.is_ascii_uppercase() { "^" } else { "" }))
}

/// The members of a class for these characters. If case is ignored, they include the other case of ASCII letters.
pub fn range(low: char, high: char, flags: Flags) -> String {
    let letters = (low..=high.min('z')).filter(|letter| flags.ignores_case && letter.is_ascii_alphabetic());
    let others: String = letters.map(|letter| char::from(letter as u8 ^ 0x20)).collect();
    format!(r"\x{{{:x}}}-\x{{{:x}}}{others}", u32::from(low), u32::from(high))
}
