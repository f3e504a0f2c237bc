//! `clusterctl container update`.

use clap::builder::NonEmptyStringValueParser;
use proto::v1;
use proto::v1::container_images_client::ContainerImagesClient;
use tonic::Status;

use crate::connect::Session;
use crate::failure::{Exit, Failure, printable};
use crate::output;
use crate::transfer::{Bar, Steps};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name or numeric ID of the container
    name: String,
    /// New image [default: what the container's tag now refers to]
    #[arg(long, value_name = "REF", value_parser = NonEmptyStringValueParser::new())]
    oci: Option<String>,
    /// Return to the root disk from before the last update
    #[arg(long, conflicts_with = "oci")]
    rollback: bool,
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let Args { name, oci, rollback } = args;
    let what = format!("{} container {name}", if rollback { "roll back" } else { "update" });
    let request =
        v1::ContainerUpdateRequest { vm: name.clone(), oci: oci.unwrap_or_default(), rollback };
    let result = update(session, &what, request).await?;
    for warning in &result.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    output::print(session.global.output, &result, |result| {
        let verb = if result.changed { "now has" } else { "already has" };
        format!("container {name} {verb} {}", printable(&result.image))
    })
}

async fn update(
    session: &Session,
    what: &str,
    request: v1::ContainerUpdateRequest,
) -> Result<v1::ContainerUpdateResult, Failure> {
    let failed = |status: Status| Failure::status(what, &status);
    let mut client = ContainerImagesClient::new(session.channel.clone());
    let mut responses = client.update(request).await.map_err(failed)?.into_inner();
    let (bar, mut steps) = (Bar::new(), Steps::default());
    while let Some(response) = responses.message().await.map_err(failed)? {
        if let Some(result) = response.result {
            return Ok(result);
        }
        if let Some(progress) = &response.progress {
            bar.show(progress);
            steps.show(&bar, progress);
        }
    }
    Err(Failure::new(Exit::Failed, format!("cannot {what}"))
        .why("the node ended the call without a result")
        .remedy("check the container's image with `clusterctl container show`"))
}
