//! The unified diff of two texts.
//!
//! `similar::TextDiff` gives the same result, but it compiles every algorithm for several types of line: a fifteenth of this
//! crate's code. Uses only `similar`'s Myers algorithm. Tests: in this file.

use std::fmt::Write;

use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::udiff::UnifiedHunkHeader;
use similar::{ChangeTag, DiffableStr, group_diff_ops};

/// The unchanged lines before and after a change.
const CONTEXT_LINES: usize = 3;

/// The hunks that turn `old` into `new`, without a header of file names.
pub fn unified(old: &str, new: &str) -> String {
    let old = old.tokenize_lines();
    let new = new.tokenize_lines();
    let mut edits = Compact::new(Replace::new(Capture::new()), &old, &new);
    let Ok(()) = myers::diff(&mut edits, &old, 0..old.len(), &new, 0..new.len());
    let edits = edits.into_inner().into_inner().into_ops();

    let mut diff = String::new();
    for hunk in group_diff_ops(edits, CONTEXT_LINES) {
        writeln!(diff, "{}", UnifiedHunkHeader::new(&hunk)).expect("a string takes any text");
        for change in hunk.iter().flat_map(|edit| edit.iter_changes(&old, &new)) {
            let line: &str = change.value();
            diff.push(match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            });
            diff.push_str(line);
            if !line.ends_with_newline() {
                diff.push_str("\n\\ No newline at end of file\n");
            }
        }
    }
    diff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_changes_get_a_hunk_each_with_three_lines_of_context() {
        let old = "a\nb\nc\nd\ne\nf\ng\nh\ni\nj\n";
        let new = "A\nb\nc\nd\ne\nf\ng\nh\ni\nj\nk";
        let expected =
            "@@ -1,4 +1,4 @@\n-a\n+A\n b\n c\n d\n@@ -8,3 +8,4 @@\n h\n i\n j\n+k\n\\ No newline at end of file\n";
        assert_eq!(unified(old, new), expected);
    }

    #[test]
    fn equal_texts_have_no_hunk_and_a_first_text_has_one() {
        assert_eq!(unified("a\n", "a\n"), "");
        assert_eq!(unified("", ""), "");
        assert_eq!(unified("", "a\n"), "@@ -0,0 +1 @@\n+a\n");
    }
}
