//! Who may ask for what.

use reqwest::Method;

use super::call::{Effect, Request};
use super::{Client, ClientError};
use crate::sequence::TokenName;
use crate::wire::{PutTokenBody, RevokedTokenBody, TokenBody, TokensBody};

const PATH: &str = "/v1/tokens";

/// Reads and changes the cluster's tokens: see [`Client::tokens`]. It needs an admin's token itself.
#[derive(Debug, Clone, Copy)]
pub struct Tokens<'a> {
    client: &'a Client,
}

impl Client {
    /// Who may ask for what, and changes of that.
    #[must_use]
    pub fn tokens(&self) -> Tokens<'_> {
        Tokens { client: self }
    }
}

impl Tokens<'_> {
    /// All of them, expired ones too, by name.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn list(self) -> Result<Vec<TokenBody>, ClientError> {
        let request = Request::new(Method::GET, PATH.to_owned(), Effect::None);
        let response = self.client.call(request).await?;
        response.parse_body(|body: TokensBody| Some(body.tokens))
    }

    /// The token of this name.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn get(self, name: &TokenName) -> Result<TokenBody, ClientError> {
        let request = Request::new(Method::GET, format!("{PATH}/{name}"), Effect::None);
        self.client.call(request).await?.parse_body(Some)
    }

    /// Makes a token, or gives one that is there another secret.
    ///
    /// # Errors
    /// [`ClientError`]. Refused where another token has the name or the secret.
    pub async fn put(
        self,
        name: &TokenName,
        body: &PutTokenBody,
    ) -> Result<TokenBody, ClientError> {
        let request = Request::new(Method::PUT, format!("{PATH}/{name}"), Effect::Idempotent);
        let response = self.client.call(request.with_body(body)).await?;
        response.parse_body(Some)
    }

    /// Ends a token. Once this is answered, no node that is in touch with the cluster takes it any more.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn revoke(self, name: &TokenName) -> Result<RevokedTokenBody, ClientError> {
        let request = Request::new(Method::DELETE, format!("{PATH}/{name}"), Effect::Idempotent);
        self.client.call(request).await?.parse_body(Some)
    }
}
