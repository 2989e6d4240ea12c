//! Finds and calls libjq. Only the jq process loads it, so a worker without it runs everything but jq programs.
//!
//! The declarations follow `jq.h` and `jv.h`. A function that takes a `jv` consumes it, except `jv_copy`, `jv_get_kind`
//! and `jv_string_value`.

use std::env;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};

/// The version that `scripts/libjq` installs and the packages include.
pub const VERSION: &str = "1.8.2";
const FILE: &str = if cfg!(target_os = "macos") { "libjq.1.dylib" } else { "libjq.so.1" };
const KIND_INVALID: c_int = 0;
const KIND_STRING: c_int = 5;

/// Its fields are private to libjq.
#[repr(C)]
#[derive(Copy, Clone)]
struct Jv([u64; 2]);

type State = *mut c_void;

macro_rules! functions {
    ($($name:ident($($parameter:ty),*) $(-> $result:ty)?;)*) => {
        pub struct Library {
            $($name: unsafe extern "C" fn($($parameter),*) $(-> $result)?,)*
        }

        impl Library {
            fn open(path: &Path) -> Result<Library, libloading::Error> {
                // SAFETY: the types are those of libjq's headers, and the library is never unloaded.
                unsafe {
                    let file = ManuallyDrop::new(libloading::Library::new(path)?);
                    Ok(Library { $($name: *file.get(stringify!($name).as_bytes())?,)* })
                }
            }
        }
    };
}

functions! {
    jq_init() -> State;
    jq_set_error_cb(State, Option<unsafe extern "C" fn(*mut c_void, Jv)>, *mut c_void);
    jq_compile(State, *const c_char) -> c_int;
    jq_start(State, Jv, c_int);
    jq_next(State) -> Jv;
    jq_halted(State) -> c_int;
    jv_parse_sized(*const c_char, c_int) -> Jv;
    jv_dump_string(Jv, c_int) -> Jv;
    jv_array() -> Jv;
    jv_array_append(Jv, Jv) -> Jv;
    jv_copy(Jv) -> Jv;
    jv_free(Jv);
    jv_get_kind(Jv) -> c_int;
    jv_invalid_has_msg(Jv) -> c_int;
    jv_invalid_get_msg(Jv) -> Jv;
    jv_string_value(Jv) -> *const c_char;
    jv_string_length_bytes(Jv) -> c_int;
}

/// Owns one reference to a JSON value.
pub struct Value<'a> {
    library: &'a Library,
    jv: Jv,
}

/// A compiled program. It is never freed, because a process has only one.
pub struct Program<'a> {
    library: &'a Library,
    state: State,
}

/// Takes `$BRAID_LIBJQ` if it is set. Otherwise looks in `lib` beside the running program (tarball), in `../lib/braid`
/// from it (package, image), and in the directory of `scripts/libjq`. The last resort is the system's library.
pub fn find() -> PathBuf {
    if let Some(path) = env::var_os("BRAID_LIBJQ").filter(|path| !path.is_empty()) {
        return path.into();
    }
    let own = env::current_exe().unwrap_or_default();
    // In this order, because others may be able to write into the directory above a tarball's.
    let packaged = own.parent().into_iter().flat_map(|own| [own.join("lib"), own.join("../lib/braid")]);
    let cached = env::home_dir().map(|home| home.join(format!(".cache/braid/jq-{VERSION}")));
    packaged.chain(cached).map(|directory| directory.join(FILE)).find(|path| path.is_file()).unwrap_or(FILE.into())
}

impl Library {
    pub fn load(path: &Path) -> Result<Library, String> {
        let unusable = |reason: String| {
            format!(
                "jq programs need libjq 1.7 or later, but {reason}. Braid's packages include it; otherwise install \
                 your system's (libjq1), run scripts/libjq, or set BRAID_LIBJQ"
            )
        };
        let library = Library::open(path).map_err(|error| {
            // Only the system's message names the file.
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            unusable(format!("it can't be loaded ({cause})"))
        })?;
        let beyond_a_double = b"9007199254740993";
        if !library.parse(beyond_a_double).is_ok_and(|number| number.into_json() == beyond_a_double) {
            return Err(unusable(format!("{} is a version that rounds large numbers", path.display())));
        }
        Ok(library)
    }

    /// The error is libjq's first message.
    pub fn compile(&self, program: &CStr) -> Result<Program<'_>, String> {
        unsafe extern "C" fn collect(messages: *mut c_void, message: Jv) {
            // SAFETY: it is the vector below, which nothing else uses during the compilation.
            unsafe { (*messages.cast::<Vec<Jv>>()).push(message) }
        }
        let mut messages = Vec::<Jv>::new();
        // SAFETY: the state is checked, and it forgets the vector before that is used again.
        let (state, compiled) = unsafe {
            let state = (self.jq_init)();
            assert!(!state.is_null(), "out of memory");
            (self.jq_set_error_cb)(state, Some(collect), (&raw mut messages).cast());
            let compiled = (self.jq_compile)(state, program.as_ptr()) != 0;
            (self.jq_set_error_cb)(state, None, std::ptr::null_mut());
            (state, compiled)
        };
        let messages: Vec<String> = messages.into_iter().map(|jv| self.own(jv).into_message()).collect();
        if compiled {
            Ok(Program { library: self, state })
        } else {
            Err(messages.into_iter().next().unwrap_or_default())
        }
    }

    pub fn parse(&self, json: &[u8]) -> Result<Value<'_>, String> {
        let length = c_int::try_from(json.len()).map_err(|error| error.to_string())?;
        // SAFETY: libjq reads `length` bytes, and keeps no pointer to them.
        let parsed = self.own(unsafe { (self.jv_parse_sized)(json.as_ptr().cast(), length) });
        parsed.validate()?.ok_or_else(|| "it has no value".to_owned())
    }

    fn own(&self, jv: Jv) -> Value<'_> {
        Value { library: self, jv }
    }
}

impl<'a> Program<'a> {
    /// Abandons the run for the previous input.
    pub fn start(&mut self, input: Value<'a>) {
        // SAFETY: the state has a compiled program, and it takes over the reference.
        unsafe { (self.library.jq_start)(self.state, input.release(), 0) }
    }

    /// Must follow `start`, or a call that gave an output.
    pub fn next_output(&mut self) -> Result<Option<Value<'a>>, String> {
        // SAFETY: the state has a compiled program.
        let (output, halted) = unsafe { ((self.library.jq_next)(self.state), (self.library.jq_halted)(self.state)) };
        let output = self.library.own(output);
        if halted == 0 { output.validate() } else { Err("the program halted".to_owned()) }
    }
}

impl<'a> Value<'a> {
    /// An array of the two.
    pub fn pair(self, second: Value<'a>) -> Value<'a> {
        let library = self.library;
        // SAFETY: the function gets an array, and takes over both references.
        let append = |array, value: Value<'_>| unsafe { (library.jv_array_append)(array, value.release()) };
        // SAFETY: it has no requirements.
        let empty = unsafe { (library.jv_array)() };
        library.own(append(append(empty, self), second))
    }

    /// Compact, as with `jq -c`.
    pub fn into_json(self) -> Vec<u8> {
        let library = self.library;
        // SAFETY: the function takes over the reference, and returns a string.
        library.own(unsafe { (library.jv_dump_string)(self.release(), 0) }).into_text()
    }

    /// A string without quotes, and any other value as JSON, as with `jq -r`.
    pub fn into_text(self) -> Vec<u8> {
        if self.kind() != KIND_STRING {
            return self.into_json();
        }
        let Value { library, jv } = self;
        // SAFETY: it is a string, whose bytes live as long as `self`.
        unsafe {
            let length = (library.jv_string_length_bytes)((library.jv_copy)(jv));
            std::slice::from_raw_parts((library.jv_string_value)(jv).cast(), length as usize).to_vec()
        }
    }

    fn into_message(self) -> String {
        String::from_utf8_lossy(&self.into_text()).into_owned()
    }

    /// libjq's invalid value is an error if it has a message, and otherwise the end of the outputs.
    fn validate(self) -> Result<Option<Value<'a>>, String> {
        if self.kind() != KIND_INVALID {
            return Ok(Some(self));
        }
        let library = self.library;
        // SAFETY: it is invalid, as both functions require, and each gets its own reference.
        unsafe {
            if (library.jv_invalid_has_msg)((library.jv_copy)(self.jv)) == 0 {
                return Ok(None);
            }
            Err(library.own((library.jv_invalid_get_msg)(self.release())).into_message())
        }
    }

    fn kind(&self) -> c_int {
        // SAFETY: the function only reads the value.
        unsafe { (self.library.jv_get_kind)(self.jv) }
    }

    fn release(self) -> Jv {
        ManuallyDrop::new(self).jv
    }
}

impl Drop for Value<'_> {
    fn drop(&mut self) {
        // SAFETY: the reference was not released.
        unsafe { (self.library.jv_free)(self.jv) }
    }
}
