//! The rows of the table of checkpoint sections, and the code that writes such a table.

use super::traits::Sections;

/// The highest kind of section that the first release reads. That release requires all of its sections.
const REQUIRED_KIND_MAX: u16 = 6;

/// A part of a machine's state that is saved in a checkpoint section of its own, numbered `KIND`.
///
/// A released section cannot gain items, because the `backup` command of older releases would reject them. Those
/// releases skip the sections from 0x8000 on.
pub(super) trait ExtraSection<const KIND: u16> {
    /// Returns the number of items. An empty section is omitted.
    fn items(&self) -> usize;

    /// Writes the items, in an order that depends only on the state.
    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E>;

    /// Loads one item, after all sections with lower numbers. Returns `None` if the item is invalid.
    fn load(&mut self, item: &[u8]) -> Option<()>;
}

/// A write has failed. [`save`] holds the error, whose type a row cannot know.
pub(super) struct WriteFailed;

type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), WriteFailed>;

/// A row of the table: how one section is saved from a state of type `T`, and loaded into it.
pub(super) struct Section<T> {
    pub(super) kind: u16,
    pub(super) items: fn(&T) -> usize,
    pub(super) save: fn(&T, Sink<'_>) -> Result<(), WriteFailed>,
    pub(super) load: fn(&mut T, &[u8]) -> Option<()>,
}

/// Returns a row of the table. `section!(KIND, Machine, field)` saves a whole machine, and
/// `section!(KIND, ExtraSection, field)` an [`ExtraSection`]. The field may be nested, or absent for the whole state.
macro_rules! section {
    ($kind:literal, Machine, $field:ident) => {{
        const fn kind_of<M: Machine>(_: fn(&State) -> &M) -> u16 {
            M::SECTION
        }
        assert!(kind_of(|state| &state.$field) == $kind, "the machine declares another section");
        Section {
            kind: $kind,
            items: |state| Machine::items(&state.$field),
            save: |state, sink| Machine::save(&state.$field, sink),
            load: |state, item| Machine::load(&mut state.$field, item),
        }
    }};
    ($kind:literal, ExtraSection $(, $($field:ident).+)?) => {
        Section {
            kind: $kind,
            items: |state| ExtraSection::<$kind>::items(&(*state)$($(.$field)+)?),
            save: |state, sink| ExtraSection::<$kind>::save(&(*state)$($(.$field)+)?, sink),
            load: |state, item| ExtraSection::<$kind>::load(&mut (*state)$($(.$field)+)?, item),
        }
    };
}
pub(super) use section;

/// Writes the sections of `state` in the order of `table`.
///
/// Empty sections are omitted, so that older releases can read a checkpoint as long as the log uses nothing new.
pub(super) fn save<T, S: Sections>(table: &[Section<T>], state: &T, to: &mut S) -> Result<(), S::Error> {
    for section in table {
        let items = (section.items)(state);
        if items == 0 && section.kind > REQUIRED_KIND_MAX {
            continue;
        }
        to.section(section.kind, items)?;
        let mut result = Ok(());
        let saved = (section.save)(state, &mut |item| {
            result = to.item(item);
            if result.is_ok() { Ok(()) } else { Err(WriteFailed) }
        });
        assert_eq!(saved.is_ok(), result.is_ok(), "a section stops at the first failed write");
        result?;
    }
    Ok(())
}
