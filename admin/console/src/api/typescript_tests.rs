//! Generates `web/src/responses.ts`, and checks that the file is current.

use std::any::TypeId;
use std::collections::{BTreeMap, HashSet};

use ts_rs::{Config, TS, TypeVisitor};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/web/src/responses.ts");
const COMMAND: &str = "REFRESH_DOCS=1 ./scripts/test -p braid-console";

#[derive(Default)]
pub struct Declarations {
    visited: HashSet<TypeId>,
    by_name: BTreeMap<String, String>,
    gets: String,
    posts: String,
}

impl Declarations {
    pub fn get<T: TS + 'static>(&mut self, path: &str) {
        let member = self.member::<T>(path);
        self.gets += &member;
    }

    pub fn post<T: TS + 'static>(&mut self, path: &str) {
        let member = self.member::<T>(path);
        self.posts += &member;
    }

    fn member<T: TS + 'static>(&mut self, path: &str) -> String {
        self.visit::<T>();
        format!("  {:?}: {};\n", path.trim_start_matches('/'), T::name(&config()))
    }
}

impl TypeVisitor for Declarations {
    fn visit<T: TS + 'static + ?Sized>(&mut self) {
        if !self.visited.insert(TypeId::of::<T>()) {
            return;
        }
        // Only derived types have a path.
        if T::output_path().is_some() {
            let text = format!("{}export {}\n\n", T::docs().unwrap_or_default(), T::decl(&config()));
            let text = String::from_iter(text.lines().flat_map(|line| [line.trim_end(), "\n"]));
            let other = self.by_name.insert(T::ident(&config()), text.clone());
            assert!(other.is_none_or(|other| other == text), "two types have the name of {text}");
        }
        T::visit_dependencies(self);
        T::visit_generics(self);
    }
}

fn config() -> Config {
    Config::new().with_large_int("number")
}

#[test]
fn the_pages_have_the_types_of_the_responses() {
    let mut declarations = Declarations::default();
    for route in super::routes() {
        (route.declare)(&mut declarations, route.path);
    }
    let Declarations { by_name, gets, posts, .. } = declarations;
    let types = String::from_iter(by_name.into_values());
    let generated = format!(
        "// Generated from admin/console/src/api: {COMMAND}\n\n{types}\
         /** What a GET of each path returns. */\nexport interface Reads {{\n{gets}}}\n\n\
         /** What a POST to each path returns. */\nexport interface Results {{\n{posts}}}\n"
    );
    if std::env::var_os("REFRESH_DOCS").is_some() {
        std::fs::write(FILE, &generated).unwrap();
    }
    assert!(std::fs::read_to_string(FILE).unwrap() == generated, "{FILE} is out of date; run: {COMMAND}");
}
