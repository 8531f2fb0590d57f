"""Authentication, access control and quotas."""

TABLE = """
SaslHandshakeRequest 0-1
  mechanism string

SaslHandshakeResponse 0-1
  error_code i16
  mechanisms [string]

SaslAuthenticateRequest 0-2 flexible 2+
  auth_bytes bytes

SaslAuthenticateResponse 0-2 flexible 2+
  error_code i16
  error_message string?
  auth_bytes bytes
  session_lifetime_ms i64 1+ ~

DescribeAclsRequest 1-3 flexible 2+
  resource_type_filter i8
  resource_name_filter string?
  pattern_type_filter i8 =3
  principal_filter string?
  host_filter string?
  operation i8
  permission_type i8

DescribeAclsResponse 1-3 flexible 2+
  throttle_time_ms i32
  error_code i16
  error_message string?
  resources [{}]
    resource_type i8
    resource_name string
    pattern_type i8 =3
    acls [{}]
      principal string
      host string
      operation i8
      permission_type i8

CreateAclsRequest 1-3 flexible 2+
  creations [{}]
    resource_type i8
    resource_name string
    resource_pattern_type i8 =3
    principal string
    host string
    operation i8
    permission_type i8

CreateAclsResponse 1-3 flexible 2+
  throttle_time_ms i32
  results [{}]
    error_code i16
    error_message string?

DeleteAclsRequest 1-3 flexible 2+
  filters [{}]
    resource_type_filter i8
    resource_name_filter string?
    pattern_type_filter i8 =3
    principal_filter string?
    host_filter string?
    operation i8
    permission_type i8

DeleteAclsResponse 1-3 flexible 2+
  throttle_time_ms i32
  filter_results [{}]
    error_code i16
    error_message string?
    matching_acls [{}]
      error_code i16
      error_message string?
      resource_type i8
      resource_name string
      pattern_type i8 =3
      principal string
      host string
      operation i8
      permission_type i8

DescribeClientQuotasRequest 0-1 flexible 1+
  components [{}]
    entity_type string
    match_type i8
    match string?
  strict bool

DescribeClientQuotasResponse 0-1 flexible 1+
  throttle_time_ms i32
  error_code i16
  error_message string?
  entries [{}]?
    entity [{}]
      entity_type string
      entity_name string?
    values [{}]
      key string
      value f64

AlterClientQuotasRequest 0-1 flexible 1+
  entries [{}]
    entity [{}]
      entity_type string
      entity_name string?
    ops [{}]
      key string
      value f64
      remove bool
  validate_only bool

AlterClientQuotasResponse 0-1 flexible 1+
  throttle_time_ms i32
  entries [{}]
    error_code i16
    error_message string?
    entity [{}]
      entity_type string
      entity_name string?

DescribeUserScramCredentialsRequest 0-0 flexible 0+
  users [{}]?
    name string

DescribeUserScramCredentialsResponse 0-0 flexible 0+
  throttle_time_ms i32
  error_code i16
  error_message string?
  results [{}]
    user string
    error_code i16
    error_message string?
    credential_infos [{}]
      mechanism i8
      iterations i32

AlterUserScramCredentialsRequest 0-0 flexible 0+
  deletions [{}]
    name string
    mechanism i8
  upsertions [{}]
    name string
    mechanism i8
    iterations i32
    salt bytes
    salted_password bytes

AlterUserScramCredentialsResponse 0-0 flexible 0+
  throttle_time_ms i32
  results [{}]
    user string
    error_code i16
    error_message string?
"""
