//! Replaces the bodies that tonic generates for a unary method by calls of `proto_internal::unary`,
//! which explains why. Signatures stay as they are. Code that is not as expected fails the build.

pub(super) fn rewrite(code: &mut String, service: &str, method: &str) -> super::Result<()> {
    let service = format!("holdfast.v1.{service}");
    let path = format!("\"/{service}/{method}\"");
    let name = format!("GrpcMethod::new({service:?}, {method:?})");
    client(code, &path, &name)
        .and_then(|()| server(code, &path))
        .ok_or_else(|| format!("tonic's code for {path} changed: update {}", file!()).into())
}

fn client(code: &mut String, path: &str, name: &str) -> Option<()> {
    // A service's client precedes its server.
    let function = code[..code.find(path)?].rfind("pub async fn ")?;
    let body = block(code, function)?;
    code[body.clone()].find("self.inner.unary(req, path, codec).await")?;
    let (_, returned) = code[function..body.start].split_once("tonic::Response<")?;
    let (response, _) = returned.split_once('>')?;
    let call = format!(
        " use crate::unary::{{BoxCodec, Incoming, Outgoing, call}}; \
        let request = request.into_request().map(Outgoing::new); \
        let codec = BoxCodec::decoding::<{response}>(); \
        Ok(call(&mut self.inner, request, codec, {path}, {name}).await?.map(Incoming::unbox)) "
    );
    code.replace_range(body, &call);
    Some(())
}

fn server(code: &mut String, path: &str) -> Option<()> {
    let body = block(code, code.find(&format!("{path} => {{"))?)?;
    let arm = &code[body.clone()];
    arm.find("grpc.unary(method, req).await")?;
    let (function, _) = arm[arm.find("<T as ")?..].split_once('(')?;
    let options = "crate::unary::Options { \
        accept_compression: self.accept_compression_encodings, \
        send_compression: self.send_compression_encodings, \
        max_request_bytes: self.max_decoding_message_size, \
        max_response_bytes: self.max_encoding_message_size }";
    let method = format!("|server, request| {function}(server, request)");
    let serve = format!(" crate::unary::serve(&self.inner, {method}, {options}, req) ");
    code.replace_range(body, &serve);
    Some(())
}

/// The contents of the first pair of braces after `from`.
fn block(code: &str, from: usize) -> Option<std::ops::Range<usize>> {
    let start = from + code[from..].find('{')? + 1;
    let mut depth = 1;
    let length = code[start..].bytes().position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth == 0
    })?;
    Some(start..start + length)
}
