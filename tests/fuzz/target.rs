//! The source of every fuzz target. The binary's name selects the input.
#![no_main]

use std::sync::LazyLock;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    static INPUT: LazyLock<&inputs::Input> = LazyLock::new(|| inputs::named(env!("CARGO_BIN_NAME")));
    (INPUT.run)(bytes);
});
