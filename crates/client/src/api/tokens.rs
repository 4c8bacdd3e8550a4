//! Token management: listing, creating, rotating and revoking access tokens.

use highwater_common::secrets::TokenSecret;
use highwater_common::sequence::TokenName;
use highwater_common::wire::{ProblemCode, PutTokenBody, RevokedTokenBody, TokenBody, TokensBody};
use reqwest::Method;
use tokio::time::Instant;

use crate::attempt::request::{Effect, Request};
use crate::client::Client;
use crate::types::error::ClientError;

const PATH: &str = "/v1/tokens";

/// Token management operations, returned by [`Client::tokens`]. They require a token with the
/// `admin` scope.
#[derive(Debug, Clone, Copy)]
pub struct Tokens<'a> {
    client: &'a Client,
}

impl Client {
    /// Returns the operations that list, create, rotate and revoke access tokens.
    #[must_use]
    pub fn tokens(&self) -> Tokens<'_> {
        Tokens { client: self }
    }
}

impl Tokens<'_> {
    /// Returns all tokens, including expired ones, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Refused`] without the `admin` scope. [`ClientError::Unavailable`] if no node
    /// responds.
    pub async fn list(self) -> Result<Vec<TokenBody>, ClientError> {
        let request = Request::new(Method::GET, PATH.to_owned(), Effect::None);
        let response = self.client.call(request).await?;
        response.parse_body(|body: TokensBody| Some(body.tokens))
    }

    /// Returns the token with this name.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the token does not exist. [`ClientError::Unavailable`] if no
    /// node responds.
    pub async fn get(self, name: &TokenName) -> Result<TokenBody, ClientError> {
        let (token, _) = self.get_with_date(name).await?;
        Ok(token)
    }

    /// Like [`Tokens::get`], but also returns the response's `Date` header.
    #[doc(hidden)]
    pub async fn get_with_date(
        self,
        name: &TokenName,
    ) -> Result<(TokenBody, Option<String>), ClientError> {
        let request = Request::new(Method::GET, format!("{PATH}/{name}"), Effect::None);
        let response = self.client.call(request).await?;
        let date = response.date().map(str::to_owned);
        response.parse_body(|token| Some((token, date)))
    }

    /// Creates a token, or rotates the secret of an existing one.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::Refused`] if another token already has this name or
    /// secret.
    pub async fn put(
        self,
        name: &TokenName,
        body: &PutTokenBody,
    ) -> Result<TokenBody, ClientError> {
        self.put_since(Instant::now(), name, body).await
    }

    /// Calls [`Tokens::put`] with a deadline that counts from `began`.
    #[doc(hidden)]
    pub async fn put_since(
        self,
        began: Instant,
        name: &TokenName,
        body: &PutTokenBody,
    ) -> Result<TokenBody, ClientError> {
        let request = Request::new(Method::PUT, format!("{PATH}/{name}"), Effect::Idempotent);
        let request = request.with_body(body).since(began);
        self.client.call(request).await?.parse_body(Some)
    }

    /// Returns whether the client authenticates with this secret.
    #[doc(hidden)]
    #[must_use]
    pub fn is_own_secret(self, secret: &TokenSecret) -> bool {
        self.client.shared().credentials.presents(secret)
    }

    /// Revokes a token. Once this call returns, every node in contact with the cluster rejects the
    /// token. The result lists the nodes that did not confirm the revocation in time.
    ///
    /// # Errors
    /// Any [`ClientError`]. [`ClientError::outcome`] reports whether the token may have been
    /// revoked.
    pub async fn revoke(self, name: &TokenName) -> Result<RevokedTokenBody, ClientError> {
        let request = Request::new(Method::DELETE, format!("{PATH}/{name}"), Effect::Idempotent)
            .with_duplicate_code(ProblemCode::UnknownToken);
        self.client.call(request).await?.parse_body(Some)
    }
}
