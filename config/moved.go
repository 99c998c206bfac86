package config

import (
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
)

// Temporary aliases for names that have moved. Do not use them in new code.
const ACMEName = model.ACMEName

type Action = diff.Action

var AddNewerOptions = model.AddNewerOptions
var BackendAddress = model.BackendAddress

const CertificateFromACME = model.CertificateFromACME
const CertificateFromFile = model.CertificateFromFile
const CertificateName = model.CertificateName

var CertificateNames = model.CertificateNames

const ChallengeDNS = model.ChallengeDNS
const ChallengeHTTP = model.ChallengeHTTP
const ChallengeTLS = model.ChallengeTLS
const Changed = diff.Changed

var CheckKnown = model.CheckKnown

type ClientTimeouts = model.ClientTimeouts

var ClientTimeoutsOf = model.ClientTimeoutsOf
var CompareCertificates = model.CompareCertificates

type Conditions = model.Conditions

var ConditionsOf = model.ConditionsOf

const Created = diff.Created
const DNSName = model.DNSName

var DefaultRollout = model.DefaultRollout
var Diff = diff.Resources
var EncodeParameter = model.EncodeParameter
var EncodeSeparators = model.EncodeSeparators
var ErrNewerVersion = model.ErrNewerVersion
var ExpiresSoon = model.ExpiresSoon
var GRPCStatuses = model.GRPCStatuses
var GroupIndex = model.GroupIndex
var GroupsOf = model.GroupsOf
var HasTLS = model.HasTLS

type Kind = model.Kind

const KindACME = model.KindACME
const KindCertificate = model.KindCertificate
const KindDNS = model.KindDNS
const KindFile = model.KindFile
const KindListener = model.KindListener
const KindOption = model.KindOption
const KindPool = model.KindPool
const KindRollout = model.KindRollout
const KindRoute = model.KindRoute
const KindText = model.KindText
const LetsEncrypt = model.LetsEncrypt
const ListenerName = model.ListenerName
const MainListener = model.MainListener

var MatchKey = model.MatchKey
var Nearest = visible.Nearest
var NewerOptions = model.NewerOptions

const NoVariable = model.NoVariable
const OnLittleTrafficContinue = model.OnLittleTrafficContinue
const OnLittleTrafficStop = model.OnLittleTrafficStop

var PanicPercentOf = model.PanicPercentOf
var ParseBody = model.ParseBody
var ParseTemplate = model.ParseTemplate
var ParseWave = model.ParseWave

const PlainListenerName = model.PlainListenerName

var PoliciesOf = model.PoliciesOf

const Removed = diff.Removed

type Resources = model.Resources

const RolloutAll = model.RolloutAll
const RolloutName = model.RolloutName
const RolloutWaves = model.RolloutWaves

var RouteKey = model.RouteKey

type Secrets = model.Secrets

var ShownListener = model.ShownListener
var SummarizeCertificate = model.SummarizeCertificate

type Template = model.Template
type Timeouts = model.Timeouts

var TimeoutsOf = model.TimeoutsOf

type Variable = model.Variable

const VariableClientIP = model.VariableClientIP
const VariableGroup = model.VariableGroup
const VariableHost = model.VariableHost
const VariableMethod = model.VariableMethod
const VariablePath = model.VariablePath
const VariableQuery = model.VariableQuery
const VariableRequestID = model.VariableRequestID
const VariableScheme = model.VariableScheme
