//! A route, with the type of its response.

use std::sync::Arc;

use axum::handler::Handler;
use axum::routing::{self, MethodRouter};
use ts_rs::TS;

#[cfg(test)]
use super::typescript_tests::Declarations;
use super::{Reply, Shared};

pub struct Route {
    pub path: &'static str,
    pub handler: MethodRouter<Arc<Shared>>,
    #[cfg(test)]
    pub declare: fn(&mut Declarations, &str),
}

impl Route {
    pub fn get<H: Handler<X, Arc<Shared>> + Responds<A>, X: 'static, A>(path: &'static str, handler: H) -> Route {
        Route {
            path,
            handler: routing::get(handler),
            #[cfg(test)]
            declare: Declarations::get::<H::Body>,
        }
    }

    pub fn post<H: Handler<X, Arc<Shared>> + Responds<A>, X: 'static, A>(path: &'static str, handler: H) -> Route {
        Route {
            path,
            handler: routing::post(handler),
            #[cfg(test)]
            declare: Declarations::post::<H::Body>,
        }
    }
}

/// A handler whose response has a TypeScript type.
pub trait Responds<Arguments> {
    type Body: TS + 'static;
}

macro_rules! responds {
    ($($argument:ident),+) => {
        impl<H, F, T, $($argument),+> Responds<($($argument,)+)> for H
        where
            H: Fn($($argument),+) -> F,
            F: Future<Output = Reply<T>>,
            T: TS + 'static,
        {
            type Body = T;
        }
    };
}

responds!(A);
responds!(A, B);
responds!(A, B, C);
