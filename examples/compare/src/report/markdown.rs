//! Formats a Markdown table.

/// Returns a table below a heading, or nothing if there are no rows. Cells are separated by ` | `.
pub(super) fn table(title: &str, header: &str, rows: &[String]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let rule = "---|".repeat(header.split('|').count());
    format!("\n### {title}\n\n| {header} |\n|{rule}\n| {} |\n", rows.join(" |\n| "))
}
