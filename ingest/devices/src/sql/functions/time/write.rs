//! Writes a time as Joda-Time's `DateTimeFormat` does.

use jiff::Zoned;

use super::{Part, unsupported};

pub fn format(parts: &[Part], time: &Zoned) -> Result<String, String> {
    let mut text = String::new();
    for part in parts {
        match *part {
            Part::Literal(character) => text.push(character),
            Part::Open => text.push('['),
            Part::Close => text.push(']'),
            Part::Field(letter, count) => {
                text += &field(letter, count, time).ok_or_else(|| unsupported(letter, count))?
            }
        }
    }
    Ok(text)
}

fn field(letter: char, count: usize, time: &Zoned) -> Option<String> {
    let strftime = |format: &str| time.strftime(format).to_string();
    Some(match (letter, count) {
        ('G', _) => if time.year() > 0 { "AD" } else { "BC" }.to_owned(),
        ('M', 3) => strftime("%b"),
        ('M', 4..) => strftime("%B"),
        ('E', ..=3) => strftime("%a"),
        ('E', _) => strftime("%A"),
        ('a', _) => strftime("%p"),
        ('S', _) => format!("{:0<count$.count$}", format!("{:03}", time.millisecond())),
        ('z', ..=3) => {
            Some(strftime("%Z")).filter(|name| !name.starts_with(['+', '-'])).unwrap_or_else(|| strftime("%:z"))
        }
        ('Z', 1) => strftime("%z"),
        ('Z', 2) => strftime("%:z"),
        ('Z', _) => strftime("%:Q"),
        ('y' | 'Y' | 'x', 2) => format!("{:02}", number(letter, time)?.abs() % 100),
        _ => {
            let number = number(letter, time)?;
            format!("{number:0width$}", width = count + usize::from(number < 0))
        }
    })
}

fn number(letter: char, time: &Zoned) -> Option<i16> {
    let hour = i16::from(time.hour());
    Some(match letter {
        'C' => time.year().abs() / 100,
        'y' => time.year(),
        'Y' => time.era_year().0,
        'x' => time.date().iso_week_date().year(),
        'w' => time.date().iso_week_date().week().into(),
        'e' => time.weekday().to_monday_one_offset().into(),
        'D' => time.day_of_year(),
        'M' => time.month().into(),
        'd' => time.day().into(),
        'H' => hour,
        'k' => (hour + 23) % 24 + 1,
        'K' => hour % 12,
        'h' => (hour + 11) % 12 + 1,
        'm' => time.minute().into(),
        's' => time.second().into(),
        _ => return None,
    })
}
