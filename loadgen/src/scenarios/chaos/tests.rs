mod checks;
mod receipts;
mod schedule;

use super::ChaosArgs;
use crate::cli::tests::senseless;

#[test]
fn arguments_that_make_no_sense_name_the_input_and_the_rule() {
    senseless::<ChaosArgs>(&[
        ("--faults kill,flood", "flood", "possible values: kill, freeze"),
        ("--previous /nowhere/crewlet", "/nowhere/crewlet", "No such file"),
        ("--whole-within 0s", "0s", "longer than zero"),
    ]);
}
