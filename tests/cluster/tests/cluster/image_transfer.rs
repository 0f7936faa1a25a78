//! Tests of push, save, load, import and search.
