//! The table of error codes is complete and has no duplicates.

use super::*;

#[test]
fn every_number_occurs_once() {
    let numbers: Vec<i16> = ErrorCode::ALL.iter().map(|code| code.number()).collect();
    assert_eq!(numbers, (-1..=136).collect::<Vec<_>>());
    for code in ErrorCode::ALL {
        assert_eq!(ErrorCode::try_from(code.number()), Ok(*code));
    }
    assert_eq!(ErrorCode::try_from(137), Err(UnknownErrorCode(137)));
    assert_eq!(ErrorCode::from_wire(999), ErrorCode::UnknownServerError);
}

#[test]
fn none_is_not_an_error() {
    assert_eq!(ErrorCode::default(), ErrorCode::None);
    assert_eq!(ErrorCode::None.ok(), Ok(()));
    assert_eq!(ErrorCode::NotController.ok(), Err(ErrorCode::NotController));
    assert!(ErrorCode::NotLeaderOrFollower.is_retriable());
    assert!(!ErrorCode::TopicAlreadyExists.is_retriable());
}
