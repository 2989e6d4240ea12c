//! How policies name each kind of resource: its ARN, and one action for each verb.
//!
//! Where AWS has the kind, these are AWS's names, so that one policy holds in both APIs.

/// The ARN is `arn:aws:SERVICE:REGION:ACCOUNT:RESOURCE_TYPE/NAME`. The other fields are actions.
#[derive(Debug)]
pub struct IamNames {
    pub service: &'static str,
    pub resource_type: &'static str,
    pub create: &'static str,
    pub update: &'static str,
    pub describe: &'static str,
    pub list: &'static str,
    pub delete: &'static str,
    pub pause: &'static str,
    pub resume: &'static str,
    pub tag: &'static str,
    pub untag: &'static str,
    pub list_tags: &'static str,
}

impl IamNames {
    pub fn actions(&self) -> [&'static str; 10] {
        let IamNames { create, update, describe, list, delete, pause, resume, tag, untag, list_tags, .. } = *self;
        [create, update, describe, list, delete, pause, resume, tag, untag, list_tags]
    }
}

pub(crate) const DELIVERY: IamNames = IamNames {
    service: "firehose",
    resource_type: "deliverystream",
    create: "firehose:CreateDeliveryStream",
    update: "firehose:UpdateDestination",
    describe: "firehose:DescribeDeliveryStream",
    list: "firehose:ListDeliveryStreams",
    delete: "firehose:DeleteDeliveryStream",
    pause: "braid:PauseDelivery",
    resume: "braid:ResumeDelivery",
    tag: "firehose:TagDeliveryStream",
    untag: "firehose:UntagDeliveryStream",
    list_tags: "firehose:ListTagsForDeliveryStream",
};

pub(crate) const TRIGGER: IamNames = IamNames {
    service: "braid",
    resource_type: "trigger",
    create: "braid:CreateTrigger",
    update: "braid:UpdateTrigger",
    describe: "braid:DescribeTrigger",
    list: "braid:ListTriggers",
    delete: "braid:DeleteTrigger",
    pause: "braid:PauseTrigger",
    resume: "braid:ResumeTrigger",
    tag: "braid:TagTrigger",
    untag: "braid:UntagTrigger",
    list_tags: "braid:ListTagsForTrigger",
};

pub(crate) const QUERY: IamNames = IamNames {
    service: "braid",
    resource_type: "query",
    create: "braid:CreateQuery",
    update: "braid:UpdateQuery",
    describe: "braid:DescribeQuery",
    list: "braid:ListQueries",
    delete: "braid:DeleteQuery",
    pause: "braid:PauseQuery",
    resume: "braid:ResumeQuery",
    tag: "braid:TagQuery",
    untag: "braid:UntagQuery",
    list_tags: "braid:ListTagsForQuery",
};

pub(crate) const CHANNEL: IamNames = IamNames {
    service: "kinesis",
    resource_type: "channel",
    create: "kinesis:CreateChannel",
    update: "kinesis:UpdateChannel",
    describe: "kinesis:DescribeChannel",
    list: "kinesis:ListChannels",
    delete: "kinesis:DeleteChannel",
    pause: "braid:PauseChannel",
    resume: "braid:ResumeChannel",
    tag: "kinesis:TagResource",
    untag: "kinesis:UntagResource",
    list_tags: "kinesis:ListTagsForResource",
};

pub(crate) const SOURCE: IamNames = IamNames {
    service: "braid",
    resource_type: "source",
    create: "braid:CreateSource",
    update: "braid:UpdateSource",
    describe: "braid:DescribeSource",
    list: "braid:ListSources",
    delete: "braid:DeleteSource",
    pause: "braid:PauseSource",
    resume: "braid:ResumeSource",
    tag: "braid:TagSource",
    untag: "braid:UntagSource",
    list_tags: "braid:ListTagsForSource",
};

pub(crate) const ALERT: IamNames = IamNames {
    service: "braid",
    resource_type: "alert",
    create: "braid:CreateAlert",
    update: "braid:UpdateAlert",
    describe: "braid:DescribeAlert",
    list: "braid:ListAlerts",
    delete: "braid:DeleteAlert",
    pause: "braid:PauseAlert",
    resume: "braid:ResumeAlert",
    tag: "braid:TagAlert",
    untag: "braid:UntagAlert",
    list_tags: "braid:ListTagsForAlert",
};

pub(crate) const MIRROR: IamNames = IamNames {
    service: "braid",
    resource_type: "mirror",
    create: "braid:CreateMirror",
    update: "braid:UpdateMirror",
    describe: "braid:DescribeMirror",
    list: "braid:ListMirrors",
    delete: "braid:DeleteMirror",
    pause: "braid:PauseMirror",
    resume: "braid:ResumeMirror",
    tag: "braid:TagMirror",
    untag: "braid:UntagMirror",
    list_tags: "braid:ListTagsForMirror",
};
