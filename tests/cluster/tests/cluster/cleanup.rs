//! shoald cleanup and shoal doctor.
