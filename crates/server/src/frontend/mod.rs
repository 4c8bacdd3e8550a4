//! Client protocols. A front end parses a request, calls the service layer and encodes the result.

pub(crate) mod http;
pub(crate) mod net;
