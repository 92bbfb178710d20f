//! Tests of `Accept` negotiation and of request body types.

use http::HeaderValue;
use proptest::prelude::*;

use super::*;

fn with_accept(accept: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if !accept.is_empty() {
        headers.insert(ACCEPT, HeaderValue::from_str(accept).unwrap());
    }
    headers
}

fn negotiate_built_in(
    accept: &str,
    shape: ResponseShape,
) -> Result<(Encoding, ResponseFormat), u16> {
    negotiate_with(ProtobufSupport::Object, accept, shape)
}

fn negotiate_with(
    protobuf_support: ProtobufSupport,
    accept: &str,
    shape: ResponseShape,
) -> Result<(Encoding, ResponseFormat), u16> {
    negotiate(&with_accept(accept), &Query::default(), shape, || protobuf_support)
        .map(|it| (it.encoding, it.response_format))
        .map_err(|it| it.code)
}

#[test]
fn first_servable_clause_wins() {
    let table = ResponseFormat::Table(IncludeObject::Metadata);
    let json = |form| Ok((Encoding::Json, form));
    for (accept, shape, expected) in [
        ("", ResponseShape::Single, json(ResponseFormat::Object)),
        ("*/*", ResponseShape::Single, json(ResponseFormat::Object)),
        ("application/*", ResponseShape::Single, json(ResponseFormat::Object)),
        ("application/json", ResponseShape::Single, json(ResponseFormat::Object)),
        ("application/yaml", ResponseShape::Single, Ok((Encoding::Yaml, ResponseFormat::Object))),
        (
            "application/json;q=0.5, application/yaml",
            ResponseShape::Single,
            Ok((Encoding::Yaml, ResponseFormat::Object)),
        ),
        (
            "*/*, application/yaml",
            ResponseShape::Single,
            Ok((Encoding::Yaml, ResponseFormat::Object)),
        ),
        ("application/yaml", ResponseShape::Stream, Err(406)),
        (
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
            ResponseShape::Single,
            json(table),
        ),
        (
            "application/json;as=Table;v=v9;g=meta.k8s.io,application/json",
            ResponseShape::Single,
            json(ResponseFormat::Object),
        ),
        ("application/json;as=Table;v=v9;g=meta.k8s.io", ResponseShape::Single, Err(406)),
        ("application/json;as=Table;v=v1;g=meta.k8s.io", ResponseShape::Review, Err(406)),
        (
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
            ResponseShape::Review,
            json(ResponseFormat::Object),
        ),
        (
            "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            ResponseShape::Single,
            json(ResponseFormat::Metadata),
        ),
        (
            "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1,application/json;as=Table;g=meta.k8s.io;v=v1",
            ResponseShape::Single,
            json(table),
        ),
        ("application/json;stream=watch", ResponseShape::Stream, json(ResponseFormat::Object)),
        ("application/json;stream=other", ResponseShape::Stream, Err(406)),
        ("text/html", ResponseShape::Single, Err(406)),
        ("application/json;q=0", ResponseShape::Single, Err(406)),
    ] {
        assert_eq!(negotiate_built_in(accept, shape), expected, "{accept}");
    }
}

#[test]
fn protobuf_is_used_if_listed_first_and_only_for_metadata_of_custom_resources() {
    let pb = "application/vnd.kubernetes.protobuf";
    let metadata = ";as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
    let (json, protobuf) = (Encoding::Json, Encoding::Protobuf);
    for (accept, shape, built_in, custom) in [
        (pb.to_owned(), ResponseShape::Single, Ok((protobuf, ResponseFormat::Object)), Err(406)),
        (
            format!("{pb},application/json"),
            ResponseShape::Single,
            Ok((protobuf, ResponseFormat::Object)),
            Ok((json, ResponseFormat::Object)),
        ),
        (
            format!("{pb};stream=watch,application/json"),
            ResponseShape::Stream,
            Ok((protobuf, ResponseFormat::Object)),
            Ok((json, ResponseFormat::Object)),
        ),
        // A single response for a client that also accepts a watch, and a watch for a client that omits `stream=watch`.
        (
            format!("{pb};stream=watch"),
            ResponseShape::Single,
            Ok((protobuf, ResponseFormat::Object)),
            Err(406),
        ),
        (pb.to_owned(), ResponseShape::Stream, Ok((protobuf, ResponseFormat::Object)), Err(406)),
        (
            format!("application/json,{pb}"),
            ResponseShape::Review,
            Ok((json, ResponseFormat::Object)),
            Ok((json, ResponseFormat::Object)),
        ),
        (
            format!("{pb}{metadata},application/json{metadata},application/json"),
            ResponseShape::Single,
            Ok((protobuf, ResponseFormat::Metadata)),
            Ok((protobuf, ResponseFormat::Metadata)),
        ),
    ] {
        assert_eq!(negotiate_with(ProtobufSupport::Object, &accept, shape), built_in, "{accept}");
        assert_eq!(negotiate_with(ProtobufSupport::Metadata, &accept, shape), custom, "{accept}");
    }
    let error_uses_protobuf = |accept: &str| error_is_protobuf(&with_accept(accept));
    assert!(error_uses_protobuf(pb) && error_uses_protobuf(&format!("{pb},application/json")));
    assert!(
        !error_uses_protobuf("")
            && !error_uses_protobuf("*/*")
            && !error_uses_protobuf(&format!("application/json,{pb}"))
    );
    assert!(!error_uses_protobuf(&format!("{pb}{metadata},application/json")));
}

#[test]
fn interactive_clients_get_indented_json() {
    let encoding_for = |agent: &'static str, query: &str| {
        let mut headers = HeaderMap::new();
        headers.insert(http::header::USER_AGENT, HeaderValue::from_static(agent));
        let parsed = Query::parse(query);
        negotiate(&headers, &parsed, ResponseShape::Single, || ProtobufSupport::Object)
            .unwrap()
            .encoding
    };
    assert_eq!(encoding_for("curl/8.5", ""), Encoding::PrettyJson);
    assert_eq!(encoding_for("curl/8.5", "pretty=false"), Encoding::Json);
    assert_eq!(encoding_for("kubectl/v1.33", ""), Encoding::Json);
    assert_eq!(encoding_for("kubectl/v1.33", "pretty=true"), Encoding::PrettyJson);
}

#[test]
fn unsupported_body_type_is_415_with_supported_types() {
    let with_content_type = |value: &str| {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_str(value).unwrap());
        headers
    };
    assert_eq!(body_type(&HeaderMap::new()).unwrap(), reply::JSON);
    assert_eq!(
        body_type(&with_content_type("application/json; charset=utf-8")).unwrap(),
        reply::JSON
    );
    assert_eq!(body_type(&with_content_type("application/yaml")).unwrap(), reply::YAML);
    let protobuf = "application/vnd.kubernetes.protobuf";
    assert_eq!(body_type(&with_content_type(protobuf)).unwrap(), protobuf);
    let rejected = body_type(&with_content_type("application/cbor")).unwrap_err();
    assert_eq!(rejected.code, 415);
    assert_eq!(
        rejected.message,
        "the body of the request was in an unknown format - accepted media types include: application/json, application/yaml, application/vnd.kubernetes.protobuf"
    );
    let merge = patch_type(&with_content_type("application/merge-patch+json")).unwrap();
    assert_eq!(merge.1, PatchType::Merge);
    assert_eq!(patch_type(&with_content_type("application/json")).unwrap_err().code, 415);
}

proptest! {
    #[test]
    fn arbitrary_accept_header_does_not_panic(accept in "[ -~]{0,80}") {
        let _ = negotiate_built_in(&accept, ResponseShape::Single);
    }
}
