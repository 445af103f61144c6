//! The body of `PUT /v1/packages/P`: a definition as JSON, or a package file.

use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use serde_json::Value;

use super::body::{Body, Raw, without_zero_fractions};
use crate::api::failure::ApiError;
use crate::api::types::DefineRequest;
use crate::package::parse;
use crate::package::problem::quoted;
use crate::package::unknown_keys::unknown_keys;

pub(super) struct Definition {
    pub request: DefineRequest,
    /// One for each key that was ignored.
    pub warnings: Vec<String>,
}

impl<S: Send + Sync> FromRequest<S> for Definition {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let media_type = request.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
        let is_toml = media_type.is_some_and(|given| given.trim().eq_ignore_ascii_case("application/toml"));
        let Raw(bytes) = Raw::from_request(request, state).await?;
        if is_toml { from_toml(&bytes) } else { from_json(&bytes) }
    }
}

fn invalid(text: String) -> ApiError {
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", text)
}

fn from_toml(bytes: &[u8]) -> Result<Definition, ApiError> {
    let text = std::str::from_utf8(bytes).map_err(|_| ApiError::bad_request("the package file is not UTF-8"))?;
    let definition = parse("body", text).map_err(|problems| invalid(problems.to_string()))?;
    Ok(Definition { request: DefineRequest { definition, replaces: None }, warnings: Vec::new() })
}

fn from_json(bytes: &[u8]) -> Result<Definition, ApiError> {
    let Body(request) = Body::<DefineRequest>::parse(bytes)?;
    let Body(given) = Body::<Value>::parse(&without_zero_fractions(bytes))?;
    let unknown =
        unknown_keys(&given["definition"], &request.definition).map_err(|error| invalid(error.to_string()))?;
    let mut warnings = Vec::new();
    for key in unknown {
        let pointer = quoted(&key.pointer);
        if let Some(meant) = key.meant {
            return Err(invalid(format!(
                "unknown key {pointer} in the definition; did you mean '{meant}'? Nothing was changed"
            )));
        }
        warnings.push(format!("unknown key {pointer} in the definition was ignored"));
    }
    Ok(Definition { request, warnings })
}
