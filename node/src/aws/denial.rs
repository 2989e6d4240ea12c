//! A denied call, as every AWS service reports it.

use super::wire::fault::{Fault, FaultKind};
use crate::access::{Because, Denied};

/// The refusal in IAM's wording.
pub(super) fn denied(it: Denied) -> Fault {
    let Denied { user, action, resource, because, statement: _ } = it;
    let why = match because {
        Because::UserDenied => "with an explicit deny in an identity-based policy".to_string(),
        Because::ResourceDenied => "with an explicit deny in a resource-based policy".to_string(),
        Because::UserSilent => format!("because no identity-based policy allows the {action} action"),
        Because::ResourceSilent => format!("because no resource-based policy allows the {action} action"),
        Because::KeyLimited => format!("because no session policy allows the {action} action"),
        Because::PartitionKey => {
            format!("because no identity-based policy allows the {action} action for this partition key")
        }
        Because::PartitionKeyUnknown => {
            "because its policy tests partition keys, which rules out aggregated and numbered records".to_string()
        }
        Because::SystemStream => "because only the cluster itself changes its own streams".to_string(),
    };
    let text = format!("User: {user} is not authorized to perform: {action} on resource: {resource} {why}");
    Fault::new(FaultKind::AccessDenied, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_said_as_iam_says_it() {
        let it = Denied {
            user: "arn:aws:iam::000000000000:user/u".into(),
            action: "kinesis:PutRecord".into(),
            resource: "arn:aws:kinesis:us-east-1:000000000000:stream/b".into(),
            because: Because::UserSilent,
            statement: None,
        };
        let text = "User: arn:aws:iam::000000000000:user/u is not authorized to perform: kinesis:PutRecord on resource: \
                    arn:aws:kinesis:us-east-1:000000000000:stream/b because no identity-based policy allows the \
                    kinesis:PutRecord action";
        assert_eq!(denied(it).message.as_deref(), Some(text));
    }
}
