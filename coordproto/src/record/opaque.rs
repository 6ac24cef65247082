//! Records whose content belongs to their owner. It is stored as it is. Tests: `sandbox_run.rs`.

/// The table of such a record. Its keys have one segment.
macro_rules! opaque {
    ($record:ident, $slot:ident, $name:ident) => {
        impl $crate::record::keyed::KeyedRecord for $record {
            const SLOT: &'static $crate::slot::Slot = &$slot;

            type Name<'a> = &'a str;

            fn name(&self) -> &str {
                &self.$name
            }

            fn key_of($name: &str) -> Result<$crate::key::Key, $crate::answer::BadArgument> {
                $crate::record::named::key(stringify!($name), $name)
            }

            fn is_key(key: &$crate::key::Key) -> bool {
                $crate::record::named::name(key).is_some()
            }

            fn decode(key: &$crate::key::Key, value: &[u8]) -> Result<$record, $crate::answer::Cause> {
                let $name = $crate::record::named::name(key).unwrap_or_default();
                Ok($record { $name, content: bytes::Bytes::copy_from_slice(value) })
            }

            fn encode(&self) -> bytes::Bytes {
                self.content.clone()
            }
        }
    };
}

pub(super) use opaque;
