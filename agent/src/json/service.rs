//! Service instances as JSON.

use crate::events::ServiceObject;
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct ServicesObject<'a> {
    pub(crate) v: u32,
    pub(crate) services: Vec<ServiceObject<'a>>,
}
