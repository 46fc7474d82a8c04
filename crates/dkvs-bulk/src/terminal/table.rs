//! Lays out tables so that they fit 80 columns.

/// The width of a line, unless a single cell is wider.
const WIDTH_MAX: usize = 80;

const GAP: &str = "  ";

/// The lines of a table of any width. The columns in `numbers` are aligned on the right.
pub fn aligned(rows: &[Vec<String>], numbers: &[usize]) -> impl Iterator<Item = String> {
    let columns: Vec<usize> = (0..widths(rows).len()).collect();
    of_columns(rows, numbers, &columns).into_iter()
}

/// The lines of a table with a heading. Columns that do not fit move to a further table, which repeats the first
/// column.
pub fn stacked(rows: &[Vec<String>], numbers: &[usize]) -> Vec<String> {
    let widths = widths(rows);
    let mut parts = vec![vec![0]];
    for column in 1..widths.len() {
        let width = |part: &[usize]| part.iter().map(|&before| widths[before] + GAP.len()).sum::<usize>();
        match parts.last_mut() {
            Some(part) if part.len() == 1 || width(part) + widths[column] <= WIDTH_MAX => part.push(column),
            Some(_) | None => parts.push(vec![0, column]),
        }
    }
    let tables: Vec<_> = parts.iter().map(|columns| of_columns(rows, numbers, columns)).collect();
    tables.join(&String::new())
}

/// The lines of a table without a heading. A row that does not fit continues below its second column.
pub fn wrapped(rows: &[Vec<String>]) -> Vec<String> {
    let indent = " ".repeat(widths(rows).first().map_or(0, |width| width + GAP.len()));
    let mut lines = Vec::new();
    for mut line in aligned(rows, &[]) {
        while let Some(at) = break_in(&line, indent.len()) {
            lines.push(line[..at].trim_end().to_owned());
            line = format!("{indent}{}", line[at..].trim_start());
        }
        lines.push(line);
    }
    lines
}

/// Where a line that is too long breaks: between two cells if it can, else between two words.
fn break_in(line: &str, indent: usize) -> Option<usize> {
    let offset = |column| line.char_indices().nth(column).map(|(at, _)| at);
    let start = offset(indent + 1)?;
    let end = offset(WIDTH_MAX)?;
    let fitting = line.get(start..end)?;
    Some(start + fitting.rfind(GAP).or_else(|| fitting.rfind(' '))?)
}

fn widths(rows: &[Vec<String>]) -> Vec<usize> {
    let width = |column| {
        rows.iter().filter_map(|row| row.get(column).map(|cell: &String| cell.chars().count())).max()
    };
    (0..).map_while(width).collect()
}

fn of_columns(rows: &[Vec<String>], numbers: &[usize], columns: &[usize]) -> Vec<String> {
    let widths = widths(rows);
    let line = |row: &Vec<String>| {
        let cell = |column: &usize| {
            let cell = row.get(*column)?;
            let width = widths[*column];
            Some(if numbers.contains(column) { format!("{cell:>width$}") } else { format!("{cell:<width$}") })
        };
        columns.iter().filter_map(cell).collect::<Vec<_>>().join(GAP).trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(lines: &[&str]) -> Vec<Vec<String>> {
        lines.iter().map(|line| line.split('|').map(str::to_owned).collect()).collect()
    }

    #[test]
    fn columns_that_do_not_fit_follow_with_the_first_one() {
        let name = "n".repeat(66);
        let table = rows(&["SERVER|STATE|KEYS|BYTES", &format!("{name}|up|12345|7")]);
        let heading = format!("{:66}", "SERVER");
        let expected = [
            format!("{heading}  STATE   KEYS"),
            format!("{name}  up     12345"),
            String::new(),
            format!("{heading}  BYTES"),
            format!("{name}      7"),
        ];
        assert_eq!(stacked(&table, &[2, 3]), expected);
        assert_eq!(stacked(&rows(&["A|B", "a|b"]), &[]), ["A  B", "a  b"]);
    }

    #[test]
    fn a_long_row_goes_on_below_and_loses_no_word() {
        let servers = ["kv1.example.org:1234,"; 9].join(" ");
        let lines =
            wrapped(&rows(&["keys|3", &format!("cluster|{servers}"), &format!("x|{}", "é".repeat(90))]));
        let three = &servers[..65];
        let expected = ["keys     3".to_owned(), format!("cluster  {three}"), format!("         {three}")];
        assert_eq!((&lines[..3], lines.len()), (&expected[..], 5));
    }
}
