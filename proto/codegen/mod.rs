//! Code generation for the build scripts of `proto` and `proto-internal`. They compile the .proto
//! files with protox, so no system protoc is needed.

mod unary;

use protox::prost_reflect::prost_types::FileDescriptorSet;
use tonic_prost_build::Builder;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The files whose code is in `proto-internal`. They import only each other.
pub(crate) const INTERNAL_FILES: [&str; 7] = [
    "holdfast/v1/cluster_types.proto",
    "holdfast/v1/enrolment.proto",
    "holdfast/v1/pool_peer.proto",
    "holdfast/v1/raft.proto",
    "holdfast/v1/storage_types.proto",
    "holdfast/v1/vm_process.proto",
    "holdfast/v1/vm_types.proto",
];

/// Writes `holdfast.v1.rs`.
///
/// Each of `added_methods` gets a default body, which keeps older implementations compiling. Tonic's
/// `generate_default_stubs` cannot do this: it applies to all methods, and removes the associated
/// types of streaming ones.
pub(crate) fn generate(
    builder: Builder,
    descriptors: FileDescriptorSet,
    added_methods: &[(&str, &str)],
    added_fields: &[&str],
) -> Result<()> {
    let services: Vec<_> = descriptors.file.iter().flat_map(|file| file.service.clone()).collect();
    let builder = added_fields.iter().fold(builder, |builder, field| {
        builder.field_attribute(format!(".holdfast.v1.{field}"), "#[serde(default)]")
    });
    builder
        .type_attribute(".", "#[derive(serde::Serialize, serde::Deserialize)]")
        .compile_fds(descriptors)?;
    let generated = std::path::Path::new(&std::env::var("OUT_DIR")?).join("holdfast.v1.rs");
    let mut code = std::fs::read_to_string(&generated)?;
    for &(service, method) in added_methods {
        let end = declaration_end(&code, service, method).ok_or_else(|| {
            format!("the generated trait {service} has no method {method} without a body")
        })?;
        let message = format!("this server does not implement {service}::{method}");
        let body = format!(" {{ Err(tonic::Status::unimplemented({message:?})) }}");
        code.replace_range(end..=end, &body);
    }
    for field in added_fields {
        let message = field.split_once('.').map_or(*field, |(message, _)| message);
        if !code.contains(&format!("pub struct {message} {{")) {
            return Err(format!("list {field} in the build.rs that generates {message}").into());
        }
    }
    for service in &services {
        for method in &service.method {
            if !method.client_streaming() && !method.server_streaming() {
                unary::rewrite(&mut code, service.name(), method.name())?;
            }
        }
    }
    std::fs::write(generated, code)?;
    Ok(())
}

/// The position of the semicolon that ends the declaration of a method in a server trait.
fn declaration_end(code: &str, service: &str, method: &str) -> Option<usize> {
    let start = code.find(&format!("pub trait {service}:"))?;
    // The server's struct follows its trait.
    let length = code[start..].find(&format!("pub struct {service}Server<"))?;
    let declaration = start + code[start..start + length].find(&format!("async fn {method}("))?;
    let end = declaration + code[declaration..].find([';', '{'])?;
    code[end..].starts_with(';').then_some(end)
}
