//! For the servers' side: the API server is asked whose a token is and what they may do, and believed for a while.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::authentication::v1::{TokenReview, TokenReviewSpec, UserInfo};
use api::authorization::v1::{SubjectAccessReview, SubjectAccessReviewSpec};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use client::{Client, Error, Result};

/// With so many answers of one sort, all are forgotten.
const MOST: usize = 1000;

/// How long each answer is believed; zero: it is not kept. A request that has failed is no answer.
#[derive(Clone, Copy, Debug)]
pub struct Lifetimes {
    /// A token is somebody's.
    pub somebody: Duration,
    /// A token is nobody's.
    pub nobody: Duration,
    /// They may.
    pub allowed: Duration,
    /// They may not.
    pub denied: Duration,
}

/// TokenReviews and SubjectAccessReviews: what upstream calls delegated authentication and authorization.
pub struct Reviews {
    client: Client,
    lifetimes: Lifetimes,
    users: Answers<Option<UserInfo>>,
    allowed: Answers<bool>,
}

impl Reviews {
    /// Nothing is known yet.
    pub fn new(client: Client, lifetimes: Lifetimes) -> Reviews {
        Reviews { client, lifetimes, users: Answers::default(), allowed: Answers::default() }
    }

    /// Whose a token is, if anybody's.
    pub async fn user_of(&self, token: &str) -> Result<Option<UserInfo>> {
        if let Some(known) = self.users.get(token.as_bytes()) {
            return Ok(known);
        }
        let spec = TokenReviewSpec { token: token.to_owned(), audiences: None };
        let review = TokenReview { spec, ..TokenReview::default() };
        let said = self.client.create(&review).await?.status.unwrap_or_default();
        let user = if said.authenticated == Some(true) { said.user } else { None };
        let holds = if user.is_some() { self.lifetimes.somebody } else { self.lifetimes.nobody };
        Ok(self.users.keep(token.as_bytes(), user, holds))
    }

    /// Whether somebody may do something.
    pub async fn allows(&self, spec: SubjectAccessReviewSpec) -> Result<bool> {
        let question = serde_json::to_vec(&spec).map_err(Error::request)?;
        if let Some(known) = self.allowed.get(&question) {
            return Ok(known);
        }
        let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
        let allowed = self.client.create(&review).await?.status.is_some_and(|said| said.allowed);
        let holds = if allowed { self.lifetimes.allowed } else { self.lifetimes.denied };
        Ok(self.allowed.keep(&question, allowed, holds))
    }
}

/// By the digest of the question, which may be a token: memory is read more easily than one thinks.
type Known<T> = BTreeMap<Vec<u8>, (Instant, T)>;

/// What the API server has lately said.
#[derive(Default)]
pub struct Answers<T>(Mutex<Known<T>>);

impl<T: Clone> Answers<T> {
    fn known(&self) -> MutexGuard<'_, Known<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The answer, if it still holds.
    pub fn get(&self, question: &[u8]) -> Option<T> {
        let key = key(question);
        let (until, answer) = self.known().get(&key).cloned()?;
        (Instant::now() < until).then_some(answer)
    }

    /// Gives the answer back. One that does not hold at all takes no room from others.
    pub fn keep(&self, question: &[u8], answer: T, holds: Duration) -> T {
        if holds.is_zero() {
            return answer;
        }
        let mut known = self.known();
        if known.len() >= MOST {
            known.clear();
        }
        known.insert(key(question), (Instant::now() + holds, answer.clone()));
        answer
    }
}

fn key(question: &[u8]) -> Vec<u8> {
    digest(&SHA256, question).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn answers_go_with_their_time_or_when_too_many_are_kept() {
        let (answers, second) = (Answers::<bool>::default(), Duration::from_secs(1));
        answers.keep(b"short", false, second);
        answers.keep(b"long", true, second * 2);
        assert_eq!(answers.get(b"short"), Some(false));
        tokio::time::advance(second).await;
        assert_eq!(answers.get(b"short"), None);
        for (holds, expect) in [(Duration::ZERO, Some(true)), (second, None)] {
            for other in 0..MOST {
                answers.keep(&other.to_be_bytes(), false, holds);
            }
            assert_eq!(answers.get(b"long"), expect);
        }
    }
}
