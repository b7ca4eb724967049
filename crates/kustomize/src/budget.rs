//! The limits of one build. A few small files can describe an output of any size: through aliases, bases that are
//! used twice on each level, or replacements that copy a field into itself.

use std::cell::Cell;

use crate::Result;

pub const MAX_FILE_BYTES: u64 = 64 << 20;
/// How deep kustomizations may include each other.
pub const MAX_NESTING: usize = 64;
const MAX_KUSTOMIZATIONS: usize = 10_000;
/// Of all files and values that are read, copied or generated, whether or not they are kept.
const MAX_BYTES: usize = 1 << 30;
/// What a value costs besides its text.
pub const BYTES_PER_VALUE: usize = 128;

#[derive(Default)]
pub struct Budget {
    bytes: Cell<usize>,
    kustomizations: Cell<usize>,
}

impl Budget {
    pub fn spend(&self, bytes: usize) -> Result<()> {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
        if self.bytes.get() > MAX_BYTES {
            fail!("the build reads, copies or generates more than {} MiB", MAX_BYTES >> 20);
        }
        Ok(())
    }

    pub fn count_kustomization(&self) -> Result<()> {
        self.kustomizations.set(self.kustomizations.get() + 1);
        if self.kustomizations.get() > MAX_KUSTOMIZATIONS {
            fail!("the build includes more than {MAX_KUSTOMIZATIONS} kustomizations");
        }
        Ok(())
    }
}
