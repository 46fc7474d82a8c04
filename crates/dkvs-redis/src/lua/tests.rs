//! Tables of scripts and their replies.
