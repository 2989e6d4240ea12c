//! Registered consumers: each has its own 2 MiB/s from every shard.

use braid_stream::catalog::{Attributes, ConsumerStatus};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::name::ConsumerName;

use super::KinesisCall;
use super::attributes::tags;
use super::error::{Subject, of_call};
use super::names::{Consumer, Found, Named};
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::value::{Structure, time};

/// Default number of consumers in a page; a stream has at most 20.
const PAGE: i64 = 100;

/// Kinesis' message, including its spelling mistake: aws-sdk-java-v2, issue 4737.
const NOT_NAMED: &str = "Both streamARN and consumer name must be provided if consumerARN is not provied.";

impl KinesisCall<'_> {
    pub(super) async fn register_consumer(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let name = input.needed("ConsumerName").to_string();
        let changed = self.change(&stream, registration(input)?).await;
        let changed = changed.map_err(|fault| match fault.kind {
            FaultKind::ResourceInUse if fault.message.as_deref().is_some_and(|it| it.contains("exists")) => {
                let text = format!(
                    "Consumer {name} under stream {} already exists for account {}.",
                    stream.arn(),
                    stream.account
                );
                Fault::new(FaultKind::ResourceInUse, text)
            }
            _ => fault,
        })?;
        let it = Consumer { name, created_s: None };
        Ok(Structure::new().with("Consumer", consumer(&stream, it.find(&changed.after.attributes, &stream)?)))
    }

    pub(super) async fn deregister_consumer(&self, input: &Structure) -> Result<(), Fault> {
        let (stream, consumer) = self.consumer(input)?;
        consumer.find(&self.attributes(&stream).await?, &stream)?;
        self.change(&stream, AttributeChange::Deregister { name: consumer_name(&consumer.name)? }).await.map(drop)
    }

    pub(super) async fn describe_consumer(&self, input: &Structure) -> Result<Structure, Fault> {
        let (stream, asked) = self.consumer(input)?;
        let attributes = self.attributes_with(&stream, &asked).await?;
        let description = consumer(&stream, asked.find(&attributes, &stream)?).with("StreamARN", stream.arn());
        Ok(Structure::new().with("ConsumerDescription", description))
    }

    /// The attributes in which to look a consumer up. Only a confirmed catalog may say that it does not exist.
    pub(super) async fn attributes_with(&self, stream: &Named, consumer: &Consumer) -> Result<Attributes, Fault> {
        let (_, attributes) = self.available_description(stream).await?;
        if consumer.find(&attributes, stream).is_ok() {
            return Ok(attributes);
        }
        self.attributes(stream).await
    }

    pub(super) async fn list_consumers(&self, input: &Structure) -> Result<Structure, Fault> {
        let stream = self.stream(input)?;
        let (service, subject, name) = (&self.api.service, Subject::stream(&stream), stream.name.as_str());
        let after = input.text("NextToken").map(|token| service.streams.consumer_page(name, token)).transpose();
        let after = after.map_err(|error| of_call(&error, &subject))?.unwrap_or_default();
        let limit = input.integer("MaxResults").unwrap_or(PAGE) as usize;
        let Attributes { consumers, .. } = self.attributes(&stream).await?;
        let mut later: Vec<Found> = consumers.iter().filter(|(name, _)| name.as_str() > after.as_str()).collect();
        let more = later.len() > limit;
        later.truncate(limit);
        let next = match later.last() {
            Some((last, _)) if more => Some(service.streams.consumer_token(name, last.as_str())),
            _ => None,
        };
        let next = next.transpose().map_err(|error| of_call(&error, &subject))?;
        let consumers: Vec<Structure> = later.into_iter().map(|it| consumer(&stream, it)).collect();
        Ok(Structure::new().with("Consumers", consumers).with_some("NextToken", next))
    }

    /// The consumer that an input names: by its ARN, by its name and its stream's ARN, or by both if they agree.
    pub(super) fn consumer(&self, input: &Structure) -> Result<(Named, Consumer), Fault> {
        let home = &self.api.home;
        let (stream, name) = (input.text("StreamARN"), input.text("ConsumerName"));
        let Some(arn) = input.text("ConsumerARN") else {
            let (Some(stream), Some(name)) = (stream, name) else { return Err(Fault::argument(NOT_NAMED)) };
            return Ok((home.arn(stream)?, Consumer { name: name.to_string(), created_s: None }));
        };
        let named = home.consumer(arn)?;
        let disagree = |member: &str, value: &str| {
            Fault::argument(format!("{member} {value} and ConsumerARN {arn} do not refer to the same consumer."))
        };
        if let Some(stream) = stream
            && home.arn(stream)? != named.0
        {
            return Err(disagree("StreamARN", stream));
        }
        match name {
            Some(name) if name != named.1.name => Err(disagree("ConsumerName", name)),
            _ => Ok(named),
        }
    }
}

/// The change that RegisterStreamConsumer asks for.
pub(super) fn registration(input: &Structure) -> Result<AttributeChange, Fault> {
    Ok(AttributeChange::Register { name: consumer_name(input.needed("ConsumerName"))?, tags: tags(input)? })
}

/// Converts a validated name.
pub(super) fn consumer_name(text: &str) -> Result<ConsumerName, Fault> {
    ConsumerName::parse(text).map_err(|e| Fault::argument(e.to_string()))
}

/// The status as Kinesis calls it.
pub(super) fn consumer_status(it: ConsumerStatus) -> &'static str {
    match it {
        ConsumerStatus::Creating => "CREATING",
        ConsumerStatus::Active => "ACTIVE",
        ConsumerStatus::Deleting => "DELETING",
    }
}

fn consumer(stream: &Named, (name, it): Found<'_>) -> Structure {
    Structure::new()
        .with("ConsumerName", name.as_str())
        .with("ConsumerARN", stream.consumer_arn(name.as_str(), it.created_ms / 1000))
        .with("ConsumerStatus", consumer_status(it.status))
        // Whole seconds, as in the ARN.
        .with("ConsumerCreationTimestamp", time(it.created_ms / 1000 * 1000))
}
