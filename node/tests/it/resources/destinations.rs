//! The buckets and directories that an owner's policy allows.

use braid_pipeline::Files;

use super::*;
use crate::authorization::{HOME, OWNER, Secured, statement};

fn files(url: &str) -> Files {
    Files { url: url.into(), format: braid_pipeline::Format::Lines.into(), ..Files::default() }
}

/// A delivery with `url` as its destination, its backup, or its error output.
fn outputs(url: &str) -> [Delivery; 3] {
    let to = |url| Delivery { destination: Some(Destination::Files(files(url))), ..delivery("clicks", URL) };
    let own = || to("s3://lake/ann");
    [to(url), Delivery { backup: Some(files(url)), ..own() }, Delivery { error_files: Some(files(url)), ..own() }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_output_needs_its_owners_right_at_creation_at_an_update_and_while_it_runs() {
    let mut node = Secured::start().await;
    let admin = connect(&node.cluster, 0, Some(OWNER.parse().unwrap())).await;
    create_streams(&admin, &["clicks"]).await;
    let mut rights = vec![statement("Allow", ["firehose:*", "kinesis:*"], "*")];
    let ann = connect(&node.cluster, 0, Some(node.user(HOME, "ann", &rights).await.parse().unwrap())).await;
    let explain = async |action, url| admin.explain_access("ann", action, Some(url), None).await;
    let unscoped = async || {
        let all = admin.unscoped_users().await.unwrap();
        Vec::from_iter(all.into_iter().filter(|user| user.name == "ann").map(|user| user.action))
    };

    let [old, ..] = outputs("s3://tenant-b/finance");
    assert_eq!(ann.resources("delivery").create("old", new(old)).await.unwrap().denied, None);
    assert!(explain("s3:PutObject", "s3://tenant-b").await.unwrap().reason.contains("does not restrict"));
    assert_eq!(unscoped().await, ["file:PutObject", "s3:PutObject"]);

    rights.push(statement("Deny", "s3:*", "arn:aws:s3:::tenant-b"));
    rights.push(statement("Allow", "file:PutObject", "arn:aws:file:::/lake/${aws:username}/*"));
    node.set_user(HOME, "ann", &rights).await.unwrap();
    let denied = admin.worker_heartbeat("w", Vec::new()).await.unwrap().remove(0).resource.denied;
    assert!(denied.unwrap().contains("s3:PutObject on arn:aws:s3:::tenant-b/finance/*"));
    assert_eq!(unscoped().await, ["s3:PutObject"]);

    for kind in ["delivery", "channel"] {
        let (resources, [_, own, _]) = (ann.resources(kind), outputs("file:///lake/ann/raw"));
        assert_eq!(resources.create(kind, new(own)).await.unwrap().denied, None);
        for (url, says) in
            [("s3://tenant-b", "denies it (statement 2)"), ("file:///lake/ann/%2e%2e/bob", "/lake/bob/*")]
        {
            for spec in outputs(url) {
                refused(resources.create("other", new(spec.clone())).await, Reason::PermissionDenied, says);
                refused(resources.update(kind, update(1, spec)).await, Reason::PermissionDenied, says);
            }
        }
    }
    assert!(explain("file:PutObject", "file:///lake/ann/!{field:a}/").await.unwrap().allowed);
    assert!(!explain("file:PutObject", "file:///lake/ann!{field:a}/").await.unwrap().allowed);
    assert!(
        explain("s3:PutObject", "file:///lake/ann").await.unwrap_err().to_string().contains("needs file:PutObject")
    );
    node.cluster.stop_all().await;
}
