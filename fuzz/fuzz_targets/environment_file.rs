//! Fuzzes the environment file parser: names must be valid, and quoted values must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use platform::environment_file::parse;

fuzz_target!(|text: &str| {
    let found = parse(text);
    let bytes: usize = found
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    assert!(bytes <= text.len());
    for (name, value) in &found {
        assert!(name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
        // Single quotes preserve every character.
        if !value.contains('\'') {
            let quoted = format!("{name}='{value}'\n");
            assert_eq!(parse(&quoted), [(name.clone(), value.clone())]);
        }
    }
});
