//! Quantities and tags as people type and read them.

pub mod time;

pub mod size {
    pub use braid_admin::text::bytes_text;
    pub use braid_admin::units::parse_bytes;
}

pub mod tag {
    pub use braid_admin::units::parse_tag;
}
